"""Signs tokens, as `repl token create` does."""

import codecs
import functools
import secrets
import time
from typing import Any, Literal

import jwt

from ._names import Names, listed
from ._topic_name import Id, id_text

SECRET_BYTES_MIN = 32

# How many loaded keys are cached, for an application that has a key for each tenant.
CACHED_KEYS_MAX = 256

# The whitespace that a node strips from a secret. The default of `bytes.strip` also includes the vertical tab.
WHITESPACE = b" \t\n\f\r"


def sign_token(
    key: str | bytes,
    *,
    subject: Id | None = None,
    publish: Names = (),
    subscribe: Names = (),
    manage: Names = (),
    presence: Names = (),
    data: object = None,
    service: bool = False,
    admin: bool = False,
    lift: bool = False,
    expires_in: int = 3600,
    token_id: str | None = None,
    audience: str | None = None,
    issuer: str | None = None,
    key_id: str | None = None,
    algorithm: Literal["HS256", "EdDSA", "ES256", "RS256"] = "HS256",
) -> str:
    """Returns a signed token with the given permissions, as `repl token create` does.

    Args:
        key: The value of the nodes' `REPL_TOKEN_SECRET`, or the bytes of their `--token-secret-file`. If `algorithm` is
            not `HS256`, pass a private key in PEM format, and install this package with its `crypto` extra.
        subject: The user's id, which becomes the `sub` claim.
        publish: The topics or patterns that the token may publish to.
        subscribe: The topics or patterns that the token may read.
        manage: The topics or patterns that the token may create, change and delete.
        presence: The users whose online status the token may read.
        data: Data about the user that other users see in member lists: up to 1 KiB of JSON.
        service: Marks a backend, which may end topics and has no per-user limits. Never give it to a browser.
        admin: Grants access to revocations, policies, metrics and the console, but not to any topic.
        lift: Together with `admin`, allows lifting (undoing) revocations.
        expires_in: How long the token is valid, in seconds.
        token_id: The `jti` claim, which lets you revoke this single token. Default: random.
        audience: The `aud` claim. Set it if the nodes run with `--token-audience`.
        issuer: The `iss` claim. Set it if the nodes run with `--token-issuer`.
        key_id: The `kid` header, which selects a key of the nodes' JSON Web Key Set (JWKS).
        algorithm: The signing algorithm.

    Raises:
        TypeError: The subject is not a non-empty string, an integer or a UUID.
        ValueError: The secret is shorter than 32 bytes, or is a key in PEM format.
    """
    # Unset permissions and claims are omitted, which keeps the token short.
    rights: dict[str, object] = {} if data is None else {"data": data}
    for name, patterns in ("publish", publish), ("subscribe", subscribe), ("manage", manage), ("presence", presence):
        if patterns:
            rights[name] = listed(patterns)
    for name, is_set in ("service", service), ("admin", admin), ("lift", lift):
        if is_set:
            rights[name] = True

    now = int(time.time())
    claims: dict[str, object] = {} if subject is None else {"sub": id_text(subject)}
    claims.update(iat=now, exp=now + expires_in, jti=token_id or secrets.token_urlsafe(12))
    if audience is not None:
        claims["aud"] = audience
    if issuer is not None:
        claims["iss"] = issuer
    claims["repl"] = rights

    headers = None if key_id is None else {"kid": key_id}
    return jwt.encode(claims, _load(bytes(key) if isinstance(key, bytearray) else key, algorithm), algorithm, headers)


@functools.lru_cache(CACHED_KEYS_MAX)
def _load(key: str | bytes, algorithm: str) -> Any:  # noqa: ANN401 (depends on PyJWT's version)
    """Loading an RSA key tests its primes, which takes a hundred times as long as signing."""
    key = (_unquoted(key).encode() if isinstance(key, str) else key).removeprefix(codecs.BOM_UTF8)
    if algorithm == "HS256":
        key = _secret(key)

    # PyJWT 2.16 has added `Key`, and deprecated raw keys.
    if hasattr(jwt, "Key"):
        return jwt.Key.load(key, algorithm)
    return jwt.get_algorithm_by_name(algorithm).prepare_key(key)


def _unquoted(text: str) -> str:
    """Strips surrounding quotes from a key, as a node does when it reads the key from an environment variable.

    A text that ends with a newline was probably read from a file, and is returned unchanged.
    """
    if text.endswith("\n"):
        return text

    text = text.lstrip("\ufeff").strip()
    is_quoted = text[:1] in ("'", '"') and text.endswith(text[0])
    return text[1:-1].strip() if is_quoted else text


def _secret(text: bytes) -> bytes:
    secret = text.strip(WHITESPACE)
    if secret.startswith(b"-----"):
        raise ValueError("this is a key in PEM format, not a secret: name the `algorithm` of a private key")
    if len(secret) < SECRET_BYTES_MIN:
        raise ValueError(
            f"the secret has {len(secret)} bytes, but needs {SECRET_BYTES_MIN}: try `openssl rand -hex 32`"
        )
    return secret
