"""Parses addresses of the form HOST:PORT."""

from swarm.errors import InvalidArgument
from swarm.names import ENROLMENT_PORT


def with_default_port(address: str, port: int = ENROLMENT_PORT) -> str:
    """HOST, HOST:PORT, [V6] or [V6]:PORT → HOST:PORT. Raises InvalidArgument."""
    text = address.strip()
    bracketed = text.startswith("[")
    has_port = "]:" in text if bracketed else text.count(":") == 1
    if text.count(":") > 1 and not bracketed:
        text = f"[{text}]"
    complete = text if has_port else f"{text}:{port}"
    split_address(complete)
    return complete


def split_address(address: str) -> tuple[str, int]:
    """HOST:PORT → (HOST, PORT), without the brackets of an IPv6 address. Raises InvalidArgument."""
    host, _, port = address.rpartition(":")
    host = host.removeprefix("[").removesuffix("]")
    if not host or not port.isdecimal() or not 0 < int(port) < 1 << 16:
        raise InvalidArgument(f"{address!r} is not an address: write HOST or HOST:PORT with a port from 1 to 65535")
    return host, int(port)
