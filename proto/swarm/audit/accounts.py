"""Names the callers of the local sockets, who have no certificate.

A client names its user in the user agent of its connection. Nothing proves the name, and it grants nothing: a caller of these
sockets can become root anyway. The socket's credentials would not do, because whole teams log in as root over ssh.
"""

import getpass
import os
import re
import socket
from functools import lru_cache
from typing import NamedTuple
from urllib.parse import quote, unquote

_PRODUCT = re.compile(r"swarm-(socket|ssh|docker)/(\S{1,400})")


class Account(NamedTuple):
    name: str = "local"  # other gRPC clients send none
    origin: str = "socket"

    @property
    def user_agent(self) -> str:
        return f"swarm-{self.origin}/{quote(self.name, errors='replace')}"


@lru_cache(maxsize=64)  # each call brings one
def account_in(user_agent: str) -> Account:
    found = _PRODUCT.match(user_agent)
    return Account(name, found[1]) if found and (name := unquote(found[2])).isprintable() else Account()


def on_this_host(user: str) -> str:
    return f"{user}@{socket.gethostname().partition('.')[0]}"


def own_account(ssh_user: str | None = None) -> Account:
    """The user of this process: `ann@laptop`, or `ann@laptop as root` if ssh logs in under another name."""
    try:
        user = os.environ.get("SUDO_USER") or getpass.getuser()
    except KeyError, OSError:  # a uid without a name, as in containers
        user = str(os.getuid())
    if ssh_user is None:
        return Account(on_this_host(user))
    return Account(on_this_host(user) + ("" if ssh_user in ("", user) else f" as {ssh_user}"), "ssh")
