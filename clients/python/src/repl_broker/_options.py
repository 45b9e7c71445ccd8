"""Rejects options that don't exist, where Python itself doesn't."""

from collections.abc import Collection, Iterable
from difflib import get_close_matches

CLIENT_OPTIONS = ("url", "token", "timeout", "keep_alive", "http", "encoder")


def check_options(owner: str, names: Iterable[object], known: Collection[str]) -> None:
    """Raises a `TypeError` for the first name that is not `known`, and suggests the closest one."""
    for name in names:
        if name not in known:
            raise TypeError(f"{owner} has no option {name!r}: did you mean {_closest(str(name), known)!r}?")


def check_client_options(names: Collection[str]) -> None:
    if "close_http" in names:
        raise TypeError(
            "remove `close_http`: a client never closes the httpx client that you pass, so close it yourself"
        )
    check_options("the client", names, CLIENT_OPTIONS)


def _closest(name: str, known: Collection[str]) -> str:
    # By its letters alone, `max_age` is closer to `max_messages` than to `max_age_seconds`.
    longer = [option for option in known if name.lower().replace("_", "") in option.replace("_", "")]
    return get_close_matches(name, longer or known, n=1, cutoff=0)[0]
