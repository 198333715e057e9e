"""Checks the names and rights of users. Each check raises InvalidArgument."""

import re

from swarm.basics.errors import InvalidArgument
from swarm.basics.ids import is_id
from swarm.basics.names import MANAGER_TLS_NAME, WORKER_TLS_NAME
from swarm.identity.peers import Role
from swarm.v1.users_pb2 import Rights

NAME_CHARACTERS = "A-Za-z0-9_.@+-"


def check_user_name(name: str) -> None:
    if not re.fullmatch(f"[A-Za-z0-9][{NAME_CHARACTERS}]{{0,63}}", name):
        raise InvalidArgument(
            f"name: {name[:80]!r} is no name for a user; write up to 64 letters, digits and _.@+-, and "
            "begin with a letter or digit, as in ann@example.com"
        )
    if name in (Role.LOCAL.value, Role.ANONYMOUS.value):
        raise InvalidArgument(f"name: {name!r} is reserved; choose another")
    check_proves_no_node("name", name)


def check_rights(rights: Rights) -> None:
    if rights.viewer and any(each.deploy for each in rights.teams):
        raise InvalidArgument(
            "rights: a viewer of the whole swarm cannot deploy in a team; give only one of these rights"
        )


def check_proves_no_node(field: str, name: str) -> None:
    """Raises InvalidArgument if a name in the certificate of a user or a server would pass for that of a node."""
    plain = name.lower().rstrip(".")
    if plain in (MANAGER_TLS_NAME, WORKER_TLS_NAME) or is_id(plain):
        raise InvalidArgument(f"{field}: {name!r} is reserved for the certificates of nodes; choose another")
