"""Names of topics, revocations, policies and presence."""

import json
from pathlib import Path
from uuid import uuid4

import pytest
from adapters import take_until
from nodes import PROGRAM, free_ports, http, until
from repl_broker import Ready, RefusedError, UnavailableError, _members, sign_token, topic_name
from repl_broker.testing import start_broker

NAMES = json.loads((Path(__file__).parents[2] / "ts/tests/support/topic-names.json").read_bytes())


@pytest.fixture(scope="module")
def broker():
    with start_broker(program=PROGRAM, args=["--auto-create", "--presence", "room:*"]) as broker:
        yield broker


@pytest.fixture
def client_with(broker, connect):
    return lambda **claims: connect(broker.url, token=sign_token(broker.secret, **claims))


@pytest.fixture
def backend(client_with):
    return client_with(service=True, admin=True, lift=True, publish="**", subscribe="**", presence="**")


def test_topics_have_the_names_that_typescript_gives_them():
    assert [topic_name(*levels) for levels in NAMES.values()] == list(NAMES)


def test_what_is_no_id_names_no_topic():
    for id in [None, "", True, 1.5, b"ada", object()]:
        with pytest.raises(TypeError, match="an id must be"):
            topic_name("user", id)
    with pytest.raises(ValueError, match="257 bytes"):
        topic_name("user", "ü" * 126)


@pytest.mark.parametrize("subject", ["", True, 1.5, b"ada", object()])
def test_what_is_no_id_is_no_subject(subject):
    with pytest.raises(TypeError, match="an id must be"):
        sign_token("s" * 32, subject=subject)


def test_an_unknown_option_is_refused_with_what_to_write_instead(connect, node, client):
    with pytest.raises(TypeError, match="no option 'keepalive': did you mean 'keep_alive'"):
        connect(node.url, keepalive=1)
    with pytest.raises(TypeError, match="remove `close_http`"):
        connect(node.url, close_http=False)
    with pytest.raises(TypeError, match="no option 'expire_after': did you mean 'expire_after_seconds'"):
        client.set_policy("a:*", expire_after=1)
    with pytest.raises(TypeError, match="no option 'max_age': did you mean 'max_age_seconds'"):
        client.set_policy("a:*", retention={"max_age": 1})


@pytest.mark.parametrize("claim", ["subject", "token_id"])
def test_a_token_is_refused_until_its_revocation_is_lifted(client_with, backend, topic, claim):
    target = {claim: uuid4() if claim == "subject" else f"a&b+{topic}"}
    user = client_with(publish=topic, **target)
    backend.revoke(**target)
    with pytest.raises(RefusedError, match="revoked"):
        user.publish(topic, 1)
    for _ in range(2):
        backend.lift(**target)
    assert user.publish(topic, 1).seq == 1


def test_a_policy_is_set_listed_and_deleted(backend):
    settings = {"retention": {"max_messages": 1}, "auto_create": False, "expire_after_seconds": 60}
    policy = backend.set_policy("a/b?:*", **settings)
    assert backend.list_policies() == [policy] == [{"pattern": "a/b?:*", **settings}]
    with pytest.raises(RefusedError, match="topic-not-found"):
        backend.publish("a/b?:1", 1)
    for _ in range(2):
        backend.delete_policy("a/b?:*")
    assert backend.list_policies() == []


def test_the_members_of_all_pages_are_present_and_online(client_with, backend, topic, monkeypatch):
    monkeypatch.setattr(_members, "PAGE_MEMBERS_MAX", 2)
    room, users = topic_name("room", topic), ["..", "a:b/c?&", "ü"]
    assert backend.get_members(room) == []
    streams = [client_with(subject=user, subscribe=room, data=[user]).subscribe(room) for user in users]
    for stream in streams:
        take_until(stream, Ready)
    until(lambda: len(backend.get_members(room)) == len(users))
    assert [(member.id, member.data) for member in backend.get_members(room)] == [(user, [user]) for user in users]
    assert [backend.is_online(user) for user in [*users, 7]] == [True, True, True, False]


def test_a_call_without_a_broker_ends_with_its_patience(connect):
    with pytest.raises(UnavailableError):
        connect(f"http://127.0.0.1:{free_ports()}").revoke(subject="ada", patience=0.1)


def test_a_member_stays_through_rechecks_however_short_the_grace_is(connect):
    settings = ["--presence", "room", "--presence-recheck", "1s", "--presence-grace", "100ms"]
    with start_broker(program=PROGRAM, args=settings) as broker:
        token = sign_token(broker.secret, subject="ada", subscribe="room")
        events = connect(broker.url, token=token).subscribe("room")

        def since():
            take_until(events, Ready)
            path, headers = f"{broker.url}/users/ada/presence", {"Authorization": f"Bearer {token}"}
            return until(lambda: http.get(path, headers=headers).json().get("since"))

        assert len({since() for _ in range(3)}) == 1
