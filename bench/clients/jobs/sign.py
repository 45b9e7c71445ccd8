"""Signing a token, beside a JWT library that has loaded the key."""

import secrets
from argparse import Namespace
from collections.abc import Iterator

import jwt
from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, PublicFormat

from bench import Bench, Figures, Row, Side, Worker, alternate, expect

PEERS = {"typescript": "jose", "python": "PyJWT"}


def run(options: Namespace) -> Iterator[Row]:
    secret = secrets.token_hex(32)
    private = rsa.generate_private_key(65537, 2048)
    private_pem = private.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()).decode()
    public_pem = private.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo).decode()

    for language in options.languages:
        for algorithm, keys, count in [("HS256", (secret, secret), 2000), ("RS256", (private_pem, public_pem), 50)]:
            with Bench(options) as bench:
                sides = [side_of(bench, language, side, algorithm, keys, count) for side in ["repl", "library"]]
                ours, theirs = alternate(*sides)
            yield Row(f"{language}: signing with {algorithm}, µs", ours["cpu"], theirs["cpu"], PEERS[language], 1.3)


def side_of(bench: Bench, language: str, side: str, algorithm: str, keys: tuple[str, str], count: int) -> Side:
    worker = Worker(bench, language, "sign", side=side, algorithm=algorithm, key=keys[0], count=count)
    verifying_key = jwt.Key.load(keys[1].encode(), algorithm)

    def sign(name: str) -> Figures:
        cpu, last_token = worker.trial(name)
        expect(jwt.decode(last_token, verifying_key, [algorithm])["sub"], f"{name}-{count - 1}")
        return {"cpu": cpu / count}

    return sign
