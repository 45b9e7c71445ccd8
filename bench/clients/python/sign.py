import secrets
import time
from collections.abc import Callable

import jwt
from repl_broker import sign_token
from worker import Round, serve, settings


def round_of(sign: Callable[[str], str]) -> Round:
    return lambda name: [sign(f"{name}-{n}") for n in range(settings.count)][-1]


def repl() -> Round:
    return round_of(lambda user: sign_token(settings.key, subject=user, subscribe="news", algorithm=settings.algorithm))


def library() -> Round:
    key = jwt.Key.load(settings.key.encode(), settings.algorithm)

    def sign(user: str) -> str:
        now = int(time.time())
        claims = {"sub": user, "iat": now, "exp": now + 3600, "jti": secrets.token_urlsafe(12)}
        return jwt.encode(claims | {"repl": {"subscribe": ["news"]}}, key, settings.algorithm)

    return round_of(sign)


serve(repl, library)
