"""Parses what the user asks for a host: `ann@d,role=worker,advertise-addr=eth1`."""

from ipaddress import ip_address
from typing import NamedTuple

from swarm.basics.errors import InvalidArgument

MANAGER, WORKER = "manager", "worker"
_WORDS = {
    "role": (MANAGER, WORKER),
    "availability": ("active", "pause", "drain"),
    "behind_nat": ("true", "false"),
    "probe": ("true", "false"),
}


class Wish(NamedTuple):
    """What the user asks for one host. An empty field leaves the choice to us."""

    destination: str = ""
    role: str = ""
    advertise_addr: str = ""  # an IP address or an interface
    listen_addr: str = ""
    availability: str = ""
    data_path_addr: str = ""  # an IP address or an interface
    behind_nat: str = ""  # "true"
    outer_addr: str = ""  # of a host behind NAT: the IP address from which the managers see its calls
    probe: str = ""  # "false": do not try whether it and the other hosts reach each other


def parse_wish(text: str, defaults: Wish) -> Wish:
    """Parses a host with its settings. `defaults` has the values of the command's flags. Raises InvalidArgument."""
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
            name = key.replace("_", "-")
            raise InvalidArgument(f"{destination}: the {name} {value!r} is not known; write one of {', '.join(words)}")
    try:
        ip_address(wish.listen_addr or 0)
    except ValueError:
        raise InvalidArgument(f"{destination}: the listen-addr {wish.listen_addr!r} is no IP address") from None
    if wish.behind_nat == "true":
        if defaults.behind_nat != "true":  # the flag --data-path-addr is then for the other hosts
            wish = wish._replace(data_path_addr=given.get("data_path_addr", ""))
        return _behind_nat(wish)
    if wish.outer_addr:
        raise InvalidArgument(f"{destination}: outer-addr is for hosts behind NAT; add behind-nat=true")
    return wish._replace(behind_nat="")


def _behind_nat(wish: Wish) -> Wish:
    if wish.role == MANAGER:
        raise InvalidArgument(f"{wish.destination}: a host behind NAT cannot be a manager; write role=worker")
    if wish.data_path_addr:
        raise InvalidArgument(f"{wish.destination}: a host behind NAT has no data-path-addr; leave it out")
    try:
        is_valid = not wish.outer_addr or not ip_address(wish.outer_addr).is_unspecified
    except ValueError:
        is_valid = False
    if not is_valid:
        raise InvalidArgument(
            f"{wish.destination}: the outer-addr {wish.outer_addr!r} is not the IP address of a router"
        )
    return wish._replace(role=WORKER)
