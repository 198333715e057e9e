"""Parses what the user asks for a host: `ann@d,role=worker,advertise-addr=eth1`."""

from __future__ import annotations

from ipaddress import IPv4Address
from typing import NamedTuple

from swarm.errors import InvalidArgument

MANAGER, WORKER = "manager", "worker"
_WORDS = {"role": (MANAGER, WORKER), "availability": ("active", "pause", "drain")}


class Wish(NamedTuple):
    """An empty field leaves the choice to us."""

    destination: str = ""
    role: str = ""
    advertise_addr: str = ""  # an IP address or an interface
    listen_addr: str = ""
    availability: str = ""


def parse_wish(text: str, defaults: Wish) -> Wish:
    """`defaults` has the values of the command's flags. Raises InvalidArgument."""
    destination, *settings = (part.strip() for part in text.split(","))
    keys = {field.replace("_", "-"): field for field in Wish._fields[1:]}
    given = {}
    for setting in settings:
        key, _, value = setting.partition("=")
        if key not in keys or not value:
            raise InvalidArgument(
                f"{text}: {setting!r} is no setting of a host; write KEY=VALUE with one of {', '.join(keys)}"
            )
        given[keys[key]] = value
    wish = defaults._replace(destination=destination, **given)
    for key, words in _WORDS.items():
        if (value := getattr(wish, key)) not in ("", *words):
            raise InvalidArgument(f"{destination}: the {key} {value!r} is not known; write one of {', '.join(words)}")
    try:
        IPv4Address(wish.listen_addr or 0)
    except ValueError:
        raise InvalidArgument(f"{destination}: the listen-addr {wish.listen_addr!r} is no IPv4 address") from None
    return wish
