import secrets
import time
from collections.abc import Callable

import jwt
from repl_broker import sign_token
from worker import Trial, serve, settings


def trial_of(sign: Callable[[str], str]) -> Trial:
    return lambda name: [sign(f"{name}-{n}") for n in range(settings.count)][-1]


def repl() -> Trial:
    return trial_of(lambda user: sign_token(settings.key, subject=user, subscribe="news", algorithm=settings.algorithm))


def library() -> Trial:
    key = jwt.Key.load(settings.key.encode(), settings.algorithm)

    def sign(user: str) -> str:
        now = int(time.time())
        claims = {"sub": user, "iat": now, "exp": now + 3600, "jti": secrets.token_urlsafe(12)}
        return jwt.encode(claims | {"repl": {"subscribe": ["news"]}}, key, settings.algorithm)

    return trial_of(sign)


serve(repl, library)
