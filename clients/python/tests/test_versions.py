"""The client beside other versions of its dependencies."""

import asyncio
import warnings

import httpx2
import jwt
import pytest
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from repl_broker import AsyncClient, Client, sign_token

PRIVATE_KEYS = {
    "EdDSA": ed25519.Ed25519PrivateKey.generate,
    "ES256": lambda: ec.generate_private_key(ec.SECP256R1()),
    "RS256": lambda: rsa.generate_private_key(65_537, 2_048),
}


@pytest.mark.parametrize("algorithm", ["HS256", *PRIVATE_KEYS])
def test_signing_a_token_gives_no_warning(algorithm):
    key = "s" * 32
    if algorithm in PRIVATE_KEYS:
        key = PRIVATE_KEYS[algorithm]().private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())

    with warnings.catch_warnings(action="error"):
        token = sign_token(key, subject="ada", algorithm=algorithm)
    assert jwt.get_unverified_header(token)["alg"] == algorithm


@pytest.mark.parametrize("given", [lambda kind: kind(), lambda kind: kind], ids=["instance", "function"])
def test_a_client_of_httpx2_is_rejected_with_the_cause(node, topic, given):
    with pytest.raises(TypeError, match="not from httpx2"):
        Client(node.url, http=given(httpx2.Client)).publish(topic, 1)
    with pytest.raises(TypeError, match="not from httpx2"):
        asyncio.run(AsyncClient(node.url, http=given(httpx2.AsyncClient)).publish(topic, 1))
