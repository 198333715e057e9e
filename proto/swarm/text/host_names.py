"""Host names with other letters than ASCII.

Python's sockets and TLS convert these names by the rules of 2003, which turn `ß` into `ss`: another domain. So a name
from a user goes through `in_ascii` before it reaches them.
"""


def in_ascii(name: str) -> str:
    """The name as DNS has it. Raises UnicodeError."""
    if name.isascii():
        return name
    import idna  # few names need its tables

    return idna.encode(name, uts46=True).decode()
