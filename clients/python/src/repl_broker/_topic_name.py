"""Builds topic names that can safely contain any id. The TypeScript client builds the same names."""

import re
from uuid import UUID

Id = str | int | UUID
"""The id of a user, or of anything else in an application."""

# The longest topic name that the broker accepts.
NAME_BYTES_MAX = 255

# The characters to escape: `%` itself, the level separator, the wildcard, the start of `{sub}`, and control characters.
SPECIAL = re.compile(r"[%:*{\x00-\x1f\x7f-\x9f]")

# The first character of a name that the broker reserves.
RESERVED = re.compile(r"^(?=\$|repl\.|\.\.?$).")


def topic_name(first: Id, /, *levels: Id) -> str:
    """Builds a topic name from its levels, the parts between colons: `topic_name("user", "a:*")` is `user:a%3A%2A`.

    Special characters are escaped, so you can pass any id as a level. Each id stays a single level, different ids give
    different names, and an id never acts as a wildcard in a token's permissions.

    Raises:
        TypeError: A level is not a non-empty string, an integer or a UUID.
        ValueError: The name has more than 255 bytes.
    """
    escaped = [SPECIAL.sub(_percent_encoded, id_text(level)) for level in (first, *levels)]
    name = RESERVED.sub(_percent_encoded, ":".join(escaped))
    if (size := len(name.encode())) > NAME_BYTES_MAX:
        raise ValueError(f"the topic's name has {size} bytes, but may have {NAME_BYTES_MAX}")
    return name


def id_text(id: Id) -> str:
    """Converts an id to a string. Rejects values such as `None`, which would give many users the same id."""
    if not isinstance(id, Id) or isinstance(id, bool) or id == "":
        raise TypeError(f"an id must be a whole number, a UUID or a text that isn't empty, as `user.id` is, not {id!r}")
    return str(id)


def _percent_encoded(character: re.Match[str]) -> str:
    return "".join(f"%{byte:02X}" for byte in character[0].encode())
