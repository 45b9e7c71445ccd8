"""Arguments that take either one string or several."""

from collections.abc import Iterable

type Names = str | Iterable[str]
"""A topic name, pattern or URL, or several of them."""


def listed(*groups: Names) -> list[str]:
    return [name for names in groups for name in ([names] if isinstance(names, str) else names)]
