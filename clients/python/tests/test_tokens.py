import asyncio
import base64
import json
import logging
import math
import os
import subprocess
from pathlib import Path

import httpx
import jwt
import pytest
from adapters import PATIENT, take_until
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, PublicFormat
from nodes import PROGRAM, WAIT
from repl_broker import AsyncClient, Message, Ready, RefusedError, Reset, UnavailableError, _bearer, _grants, sign_token

# As Notepad saves it.
SECRET = b"\xef\xbb\xbf" + b"0123456789abcdef" * 4 + b"\r\n"

PRIVATE_KEY = Ed25519PrivateKey.generate()


@pytest.fixture(scope="module")
def guarded(start_for_session, tmp_path_factory):
    secret, public = (tmp_path_factory.mktemp("keys") / name for name in ["secret", "public.pem"])
    secret.write_bytes(SECRET)
    public.write_bytes(PRIVATE_KEY.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo))
    return start_for_session(
        "--token-secret-file", secret, "--token-key-file", public, "--anonymous-subscribe", "public:*"
    )


def create_token(secret, folder, *options):
    """What the broker's own command makes of a secret; empty if it refuses it."""
    (folder / "secret").write_bytes(secret)
    command = [PROGRAM, "token", "create", "--secret-file", folder / "secret", *options]
    return subprocess.run(command, capture_output=True, text=True, check=False).stdout.strip()


def test_a_token_says_what_that_of_the_command_says(tmp_path):
    def content(token):
        claims = jwt.decode(token, options={"verify_signature": False})
        return jwt.get_unverified_header(token), claims.pop("exp") - claims.pop("iat"), claims

    options = "--subject 7 --publish a,b --subscribe c:* --manage d --presence e --data 0 --service --admin --lift"
    options += " --expires-in 1m --id f --audience g --issuer h --key-id i"
    rights = {"publish": ["a", "b"], "subscribe": "c:*", "manage": "d", "presence": "e", "data": 0}
    flags = {"service": True, "admin": True, "lift": True}
    names = {"subject": 7, "token_id": "f", "audience": "g", "issuer": "h", "key_id": "i"}
    token = sign_token(SECRET, expires_in=60, **rights, **flags, **names)
    assert content(token) == content(create_token(SECRET, tmp_path, *options.split()))


LONG = b"s" * 32


@pytest.mark.parametrize(
    "secret",
    [SECRET, b" \t" + LONG + b"\x0c\n", b"\x0b" + LONG, b"{" + LONG],
    ids=lambda secret: ascii(secret[:4] + secret[-2:]),
)
def test_a_secret_is_read_as_the_broker_reads_it(secret, tmp_path):
    (tmp_path / "secret").write_bytes(secret)
    command = [PROGRAM, "token", "verify", "--token-secret-file", tmp_path / "secret", sign_token(secret)]
    subprocess.run(command, check=True)


@pytest.mark.parametrize(("secret", "advice"), [(LONG[1:] + b"\n", "needs 32"), (b"-----" + LONG, "`algorithm`")])
def test_a_short_secret_and_a_key_are_refused_as_by_the_broker(secret, advice, tmp_path):
    assert not create_token(secret, tmp_path)
    with pytest.raises(ValueError, match=advice):
        sign_token(secret)


@pytest.mark.parametrize("text", ['"{}"', "'{}'\r", "\ufeff{}\u00a0", '" {}\'s "', '"{}"\n'], ids=ascii)
def test_a_secret_as_text_is_read_as_the_broker_reads_its_variable_or_its_file(text, tmp_path):
    secret = text.format("0123456789abcdef" * 2)
    (tmp_path / "secret").write_text(secret)
    is_file = secret.endswith("\n")
    variables = {"REPL_TOKEN_SECRET_FILE": tmp_path / "secret"} if is_file else {"REPL_TOKEN_SECRET": secret}
    subprocess.run([PROGRAM, "token", "verify", sign_token(secret)], env=os.environ | variables, check=True)


def test_a_private_key_signs_too(connect, guarded, topic):
    pem = PRIVATE_KEY.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    connect(guarded.url, token=sign_token(pem, algorithm="EdDSA", publish=topic, service=True) + "\n").publish(topic, 1)


@pytest.mark.parametrize(
    ("rights", "code"),
    [({"expires_in": -3600}, "invalid-token"), ({"subscribe": "**"}, "forbidden"), ({}, "topic-not-found")],
)
def test_a_refused_token_is_replaced_once(connect, guarded, topic, rights, code):
    bad, good = sign_token(SECRET, **rights), sign_token(SECRET, publish=topic)
    with pytest.raises(RefusedError, match=code):
        connect(guarded.url, token=bad).publish(topic, 1)

    tokens = [good, bad, bad]
    client = connect(guarded.url, token=tokens.pop)
    with pytest.raises(RefusedError, match=code):
        client.publish(topic, 1)
    assert [client.publish(topic, n).seq for n in range(2)] == [1, 2]
    assert not tokens


def test_a_token_that_was_fetched_for_a_right_is_replaced_if_it_is_revoked(connect, guarded, topic):
    guarded.request("POST", "/revocations", {"token": topic}, sign_token(SECRET, admin=True))
    tokens = [sign_token(SECRET, publish=topic), sign_token(SECRET, publish=topic, token_id=topic), sign_token(SECRET)]
    assert connect(guarded.url, token=tokens.pop).publish(topic, 1).seq == 1


def test_a_token_function_may_be_a_coroutine_and_may_fail(guarded, topic):
    tokens = iter([OSError("the issuer is down"), sign_token(SECRET, publish=topic)])

    async def fetch():
        await asyncio.sleep(0)
        if isinstance(token := next(tokens), OSError):
            raise token
        return token

    async def main():
        async with AsyncClient(guarded.url, token=fetch, **PATIENT) as client:
            await client.publish(topic, 1)

    asyncio.run(main())


def test_a_token_function_that_hangs_is_asked_again(guarded, topic):
    async def fetch():
        calls.append(None)
        if len(calls) == 1:
            await asyncio.Event().wait()
        return sign_token(SECRET, subscribe=topic)

    async def main():
        async with AsyncClient(guarded.url, token=fetch, timeout=0.2) as client:
            return await anext(client.subscribe(topic))

    calls = []
    assert isinstance(asyncio.run(main()), Ready)


@pytest.mark.parametrize("answer", ["<h1>502</h1>", '{"error":1}', "Bad Gateway", "a\nb", "é", b"bytes", {"token": 1}])
def test_what_cannot_be_a_token_is_a_failure_to_get_one(connect, guarded, topic, answer):
    client = connect(guarded.url, token=[sign_token(SECRET, publish=topic), answer, answer].pop)
    with pytest.raises(UnavailableError, match="^no-way: `token` returned") as failure:
        client.publish(topic, 1, patience=0)
    assert str(answer) not in str(failure.value)
    assert client.publish(topic, 1).seq == 1


def test_a_token_stays_in_use_until_another_one_has_come(connect, guarded, topic):
    other = f"{topic}:other"
    answers = [sign_token(SECRET, publish=other), "Forbidden", sign_token(SECRET, publish=topic)]
    client = connect(guarded.url, token=answers.pop)
    with pytest.raises(UnavailableError, match="no-way"):
        client.publish(other, 1, patience=0)
    client.publish(topic, 1, patience=0)
    client.publish(other, 1, patience=0)


@pytest.mark.parametrize("nobody", ["", None])
def test_a_public_subscription_goes_on_after_a_user_has_signed_out(connect, guarded, topic, nobody):
    public, operator = f"public:{topic}", sign_token(SECRET, admin=True, publish="**")
    answers = [sign_token(SECRET, subscribe=public, token_id=topic)]
    events = connect(guarded.url, token=lambda: answers.pop() if answers else nobody).subscribe(public)
    take_until(events, Ready)
    guarded.request("POST", "/revocations", {"token": topic}, operator)
    take_until(events, Ready)
    guarded.request("POST", f"/topics/{public}", {"value": 1}, operator)
    assert next(events).value == 1


@pytest.mark.parametrize(
    ("rights", "topics", "fetches"),
    [({"subscribe": "**"}, 1, 2), ({"subscribe": "**"}, 20, 4), ({"expires_in": -3600}, 1, 2)],
    ids=["one request", "many requests", "invalid"],
)
def test_tokens_that_do_not_help_are_not_fetched_for_a_while(
    connect, guarded, topic, monkeypatch, rights, topics, fetches
):
    def fetch():
        tokens.append(sign_token(SECRET, **rights))
        return tokens[-1]

    monkeypatch.setattr(_bearer, "USELESS_SECONDS", math.inf)
    tokens, client = [], connect(guarded.url, token=fetch)
    for number in range(20):
        with pytest.raises(RefusedError):
            client.publish(f"{topic}:{number % topics}", 1)
    assert len(tokens) == 1 + fetches

    monkeypatch.setattr(_bearer, "USELESS_SECONDS", 0)
    rights = {"publish": topic}
    assert client.publish(topic, 1).seq == 1


def test_missing_permissions_do_not_keep_a_revoked_token_in_use(connect, guarded, topic, monkeypatch):
    monkeypatch.setattr(_bearer, "USELESS_SECONDS", math.inf)
    token = sign_token(SECRET, publish=topic, token_id=topic)
    client = connect(guarded.url, token=lambda: token)
    for number in range(6):
        with pytest.raises(RefusedError):
            client.publish(f"{topic}:{number}", 1)
    guarded.request("POST", "/revocations", {"token": topic}, sign_token(SECRET, admin=True))
    token = sign_token(SECRET, publish=topic)
    assert client.publish(topic, 1).seq == 1


def test_a_gateway_that_refuses_a_token_gets_a_new_one_and_is_not_quoted(connect, guarded, topic, caplog):
    def gateway(response):
        header = response.request.headers["Authorization"]
        if header.endswith(refused):
            response.status_code = 401
            response.stream = httpx.ByteStream(f'{{"code":"{header}","detail":"{header}"}}'.encode())

    caplog.set_level(logging.INFO)
    old, new = (sign_token(SECRET, publish=topic) for _ in range(2))
    refused = old
    with pytest.raises(RefusedError, match="status 401, not from a broker") as refusal:
        connect(guarded.url, gateway, token=old).publish(topic, 1)

    client, refused = connect(guarded.url, gateway, token=[new, old].pop), "none"
    client.publish(topic, 1)
    refused = old
    client.publish(topic, 2, patience=WAIT)
    assert old not in repr(refusal.value) + caplog.text


def test_a_revoked_subscription_resumes_with_a_new_token_or_ends(connect, guarded, topic):
    revoked = sign_token(SECRET, subscribe=topic, token_id=topic)
    renewing = connect(guarded.url, token=[sign_token(SECRET, subscribe=topic), revoked].pop).subscribe(topic)
    fixed = connect(guarded.url, token=revoked).subscribe(topic)
    for events in [renewing, fixed]:
        take_until(events, Ready)

    operator = sign_token(SECRET, admin=True, publish=topic)
    guarded.request("POST", "/revocations", {"token": topic}, operator)
    guarded.request("POST", f"/topics/{topic}", {"value": "meanwhile"}, operator)
    assert take_until(renewing, Message)[-1].value == "meanwhile"
    with pytest.raises(RefusedError, match="invalid-token"):
        next(fixed)


def test_the_latest_values_start_over_with_a_new_token(connect, guarded, topic):
    a, b = f"{topic}:a", f"{topic}:b"
    operator = sign_token(SECRET, admin=True, publish=[a, b])
    connect(guarded.url, token=operator).publish_all([(a, 1), (b, 2)])
    tokens = [sign_token(SECRET, subscribe=b), sign_token(SECRET, subscribe=a, token_id=topic)]
    events = connect(guarded.url, token=tokens.pop).subscribe(match=f"{topic}:*", latest=True)

    def until_ready():
        return [event.topic if isinstance(event, Message) else type(event) for event in take_until(events, Ready)]

    assert until_ready() == [Reset, a, Ready]
    guarded.request("POST", "/revocations", {"token": topic}, operator)
    assert until_ready() == [Reset, b, Ready]


def test_the_latest_values_continue_with_a_token_that_has_the_same_grants(connect, guarded, topic):
    a, b, pattern = f"{topic}:a", f"{topic}:b", f"{topic}:*"
    operator = sign_token(SECRET, admin=True, publish=[a, b])
    backend = connect(guarded.url, token=operator)
    backend.publish(a, 1)
    tokens = [
        sign_token(SECRET, subject="ada", subscribe=[pattern, "conversation:2"]),
        sign_token(SECRET, subject="ada", subscribe=[pattern, "conversation:1"], token_id=topic),
    ]
    events = connect(guarded.url, token=tokens.pop).subscribe(match=pattern, latest=True)
    take_until(events, Ready)

    guarded.request("POST", "/revocations", {"token": topic}, operator)
    backend.publish(b, 2)
    resumed = take_until(events, Ready)
    assert [event.topic if isinstance(event, Message) else type(event) for event in resumed] == [b, Ready]


GRANTS = json.loads((Path(__file__).parents[2] / "ts/tests/support/grants.json").read_bytes())


def unsigned(claims):
    payload = base64.urlsafe_b64encode(json.dumps(claims).encode()).decode().rstrip("=")
    return f"header.{payload}.mac"


@pytest.mark.parametrize("case", GRANTS["cases"], ids=lambda case: case["name"])
def test_whether_two_tokens_have_the_same_grants(case):
    one, other = (unsigned(case[name]) for name in ["one", "other"])
    assert _grants.have_same_grants(one, other, GRANTS["patterns"]) == case["same"]
    assert _grants.have_same_grants(other, one, GRANTS["patterns"]) == case["same"]
