"""Proxies users' calls to one node.

A node's agent has no network port for users. So the managers serve `Containers` and `BuildHost`, and proxy each call to the
agent of the node that its metadata names. Without a name, `image_hosts` chooses the node for `BuildHost`.

The messages are passed on as bytes. The server hides what the caller may not see, as in every response (`swarm.rpc.servers`).
"""

import logging
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, nullcontext, suppress
from typing import Any

import grpc
from google.protobuf.message import DecodeError
from swarm.basics.errors import FailedPrecondition, InvalidArgument
from swarm.basics.names import NODE_METADATA_KEY, some_of
from swarm.identity.authorization import RELAYED, is_team_member
from swarm.identity.peers import Peer
from swarm.rpc.servers import current_peer, first_request, is_patient
from swarm.rpc.streams import relayed
from swarm.rules.feature_levels import needed_level
from swarm.v1 import types_pb2 as types
from swarm.v1.containers_pb2 import CreateContainerRequest

from orchestrator.api.nodes.agents import AgentChannel
from orchestrator.api.nodes.image_hosts import build_host
from orchestrator.core.images import catalog
from orchestrator.core.queries.lookup import find_node
from orchestrator.core.store import Snapshot
from orchestrator.core.store.tables import node_name
from orchestrator.core.teams.builds import allowed_or_all_build_nodes, check_and_limit_build_host_request
from orchestrator.core.teams.sources import check_and_limit_git_build_request

log = logging.getLogger(__name__)

_IMAGES = "/swarm.v1.BuildHost/"
_FETCHING = frozenset(_IMAGES + method for method in ("Pull", "Solve"))
_CREATE = "/swarm.v1.Containers/Create"


def chosen_node(snapshot: Snapshot, reference: str, service: str, caller: Peer) -> types.Node:
    """The node for a call of `service`. Raises NotFound, InvalidArgument, FailedPrecondition."""
    if reference:
        return find_node(snapshot, reference)
    if service == _IMAGES:
        return build_host(allowed_or_all_build_nodes(snapshot, caller))
    names = some_of(sorted(map(node_name, snapshot.nodes)))
    raise InvalidArgument(f"containers belong to one host, and this one is no node; choose with --node: {names}")


def _check_version(node: types.Node, request: bytes) -> None:
    """Raises FailedPrecondition if the node does not know a setting of the container that `request` creates."""
    with suppress(DecodeError):  # the agent refuses it
        need = needed_level(CreateContainerRequest.FromString(request).spec)
        if need.level > node.description.feature_level:
            raise FailedPrecondition(
                f'node "{node_name(node)}" runs a version that does not know {need.field}; upgrade it, or choose another node'
            )


class NodeCalls(grpc.GenericRpcHandler):
    """Serves the gRPC services `BuildHost` and `Containers`. Within `permit`, a node may fetch the swarm's own images.

    A call from a patient connection continues on the `patient_channel`."""

    def __init__(
        self,
        snapshot: Callable[[], Snapshot],
        agent_channel: AgentChannel,
        permit: Callable[[types.Node], AbstractAsyncContextManager[None]] = lambda _: nullcontext(),
        patient_channel: AgentChannel | None = None,
    ) -> None:
        self._permit = permit
        self._snapshot = snapshot
        self._agent_channel, self._patient_channel = agent_channel, patient_channel or agent_channel

    def service(self, handler_call_details: Any) -> Any:
        called: str = handler_call_details.method
        if called not in RELAYED:
            return None
        service, target = called[: called.rfind("/") + 1], RELAYED[called]
        given = dict(handler_call_details.invocation_metadata or ())
        reference = bytes(given.get(NODE_METADATA_KEY, b"")).decode(errors="replace")

        async def proxy(requests: AsyncIterator[bytes], context: Any) -> AsyncIterator[bytes]:
            first = await first_request(requests)
            node = chosen_node(self._snapshot(), reference, service, current_peer())
            caller = current_peer()
            if called == _CREATE:
                _check_version(node, first)
            if caller.followed_stack and called == _IMAGES + "Solve":
                first = check_and_limit_git_build_request(self._snapshot(), caller, first)
            if is_team_member(caller):
                first = check_and_limit_build_host_request(
                    self._snapshot(), caller.deploys, node, called.removeprefix(_IMAGES), first
                )
            log.info("%s: %s on node %s", current_peer().name, target, node_name(node))
            channel = self._patient_channel if is_patient(context) else self._agent_channel
            method: Any = channel(node).stream_stream(target)
            needs_permit = called in _FETCHING and node.role != types.NODE_ROLE_MANAGER
            async with self._permit(node) if needs_permit and len(catalog.table(self._snapshot())) else nullcontext():
                async for response in relayed(method, first, requests, f'the agent of node "{node_name(node)}"'):
                    yield response

        return grpc.stream_stream_rpc_method_handler(proxy)
