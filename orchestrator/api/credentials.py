"""The swarm's registry credentials (`Login` objects): what is allowed, and which login belongs to a registry.

The name of a login is the name of its registry, so there is one login for each. All nodes get all logins with the settings of
their sessions. Every node may have to pull from any registry, and only the nodes know which mirrors they use.

A service's own login is not part of its spec, because specs are on the nodes' disks, in revisions and in many responses.
"""

import base64

import grpc
from swarm.basics.errors import FailedPrecondition, PermissionDenied, from_rpc
from swarm.specs.images.registries import find_login
from swarm.v1 import types_pb2
from swarm.v1.node_pb2_grpc import ImagesStub

from orchestrator.core.objects.logins import check_login_spec, check_registry_name
from orchestrator.core.store import Snapshot, kinds

# All logins together must fit into one message to a node.
CHECK_TIMEOUT = 25.0  # seconds for the agent to ask a registry


def login_for(snapshot: Snapshot, registry: str) -> types_pb2.LoginSpec | None:
    """The swarm's login for a registry, with its password. None if there is none.

    `registry` is HOST[:PORT] as image names have it, or the URL of the registry. Never send the login to another one."""
    return find_login((login.spec for login in snapshot.table(kinds.LOGIN)), registry)


async def ask_registry(login: types_pb2.LoginSpec, agent: grpc.aio.Channel) -> None:
    """Checks credentials through an agent. Raises PermissionDenied, or FailedPrecondition if the registry does not respond."""
    check_registry_name(login.name)
    check_login_spec(login)
    try:
        await ImagesStub(agent).CheckLogin(login, timeout=CHECK_TIMEOUT)
    except grpc.aio.AioRpcError as error:
        found = from_rpc(error, "the agent of the leader's host")
        if isinstance(found, PermissionDenied):
            raise found from error
        # Unavailable would make the client retry.
        raise FailedPrecondition(f"{found}; --no-check stores the login without asking the registry") from error


def check_service_login(login: types_pb2.LoginSpec) -> None:
    """Checks the login that came with a service. Raises InvalidArgument."""
    check_registry_name(login.name)
    check_login_spec(login)


def own_auth(snapshot: Snapshot, service_id: str, login: types_pb2.LoginSpec, registry: str) -> str:
    """The login with which a service's image is looked up, as base64 of `user:password`. Empty if there is none.

    `login` came with the request. The swarm's login is sent too, because the agent may not have it yet."""
    stored = snapshot.get(kinds.SERVICE_LOGINS, service_id)
    candidates = [login, *(stored.logins if stored is not None else ())]
    found = find_login(candidates, registry) or login_for(snapshot, registry)
    return "" if found is None else base64.b64encode(f"{found.username}:{found.password}".encode()).decode()
