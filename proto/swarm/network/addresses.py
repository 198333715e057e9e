"""Parses and writes addresses of the form HOST:PORT. An IPv6 address has brackets there: `[2001:db8::1]:2377`."""

from swarm.basics.errors import InvalidArgument
from swarm.basics.names import ENROLMENT_PORT


def bracketed(host: str) -> str:
    """The host as it is written before a port."""
    return f"[{host}]" if ":" in host and not host.startswith("[") else host


def join_address(host: str, port: int | str) -> str:
    """(HOST, PORT) → HOST:PORT."""
    return f"{bracketed(host)}:{port}"


def with_default_port(address: str, port: int = ENROLMENT_PORT) -> str:
    """HOST, HOST:PORT, [V6] or [V6]:PORT → HOST:PORT. Raises InvalidArgument."""
    text = address.strip()
    has_port = "]:" in text if text.startswith("[") else text.count(":") == 1
    complete = text if has_port or not text else join_address(text, port)
    split_address(complete)
    return complete


def split_address(address: str) -> tuple[str, int]:
    """HOST:PORT → (HOST, PORT), without the brackets of an IPv6 address. Raises InvalidArgument."""
    host, _, port = address.rpartition(":")
    host = host.removeprefix("[").removesuffix("]")
    if not host or not port.isdecimal() or not 0 < int(port) < 1 << 16:
        raise InvalidArgument(f"{address!r} is not an address: write HOST or HOST:PORT with a port from 1 to 65535")
    return host, int(port)
