import asyncio
import subprocess

import jwt
import pytest
from adapters import PATIENT, take_until
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, PublicFormat
from nodes import PROGRAM
from repl_broker import AsyncClient, Message, Ready, RefusedError, sign_token

# As Notepad saves it.
SECRET = b"\xef\xbb\xbf" + b"0123456789abcdef" * 4 + b"\r\n"

PRIVATE_KEY = Ed25519PrivateKey.generate()


@pytest.fixture(scope="module")
def guarded(start_shared, tmp_path_factory):
    secret, public = (tmp_path_factory.mktemp("keys") / name for name in ["secret", "public.pem"])
    secret.write_bytes(SECRET)
    public.write_bytes(PRIVATE_KEY.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo))
    return start_shared("--token-secret-file", secret, "--token-key-file", public)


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
    [
        *[SECRET, b" \t" + LONG + b"\x0c\n", b"\x0b" + LONG, b"\xff\xfe\x01\x02" + LONG],
        *[LONG[1:] + b"\n", LONG + b" " + LONG, b"{" + LONG, b"-----" + LONG, b"\x30\x82" + LONG],
        *[LONG.decode().encode(encoding) for encoding in ["utf-16", "utf-16-le", "utf-16-be"]],
    ],
    ids=lambda secret: ascii(secret[:4] + secret[-2:]),
)
def test_a_secret_is_read_as_the_broker_reads_it(secret, tmp_path):
    if not create_token(secret, tmp_path):
        with pytest.raises(ValueError, match="secret|UTF-16"):
            sign_token(secret)
        return
    command = [PROGRAM, "token", "verify", "--token-secret-file", tmp_path / "secret", sign_token(secret)]
    subprocess.run(command, check=True)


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
