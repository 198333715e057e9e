"""Asks the managers for addresses on attachable networks of the swarm, for standalone containers.

The requests are part of the node's description, so they reach the managers with every session, and an address is free
again when its request is gone. The responses come with the node's settings. Other nodes learn the container's address and
names like those of a task.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Mapping

from swarm.basics.errors import (
    FailedPrecondition,
    InvalidArgument,
    NotFound,
    ResourceExhausted,
    SwarmError,
    Unavailable,
    kind_named,
)
from swarm.text.escaping import is_word
from swarm.v1 import types_pb2 as types

from agent.network.wiring import Wiring

RESPONSE_TIMEOUT = 15.0  # seconds; the session may just move to another manager
NETWORK_TIMEOUT = 20.0  # seconds until the network is set up on this node

MAX_BYTES = 32 << 10  # of all requests; managers refuse nodes whose description is twice as large

type Key = tuple[str, str]  # container id, and the network as it was asked for


class SwarmAttachments:
    """Asks the managers for the addresses of standalone containers on the swarm's networks.

    `wirings` returns the attached standalone containers, by id."""

    def __init__(self, wirings: Callable[[], Mapping[str, Wiring]], *, timeout: float = RESPONSE_TIMEOUT) -> None:
        self._wirings = wirings
        self._timeout = timeout
        self._requests: dict[Key, types.AttachmentRequest] = {}
        self._waiting: dict[Key, asyncio.Future[types.ContainerAttachment]] = {}
        self._attempts = 0
        self._notify: Callable[[], None] | None = None  # None: this host is in no swarm
        self._wait_for_networks: Callable[[frozenset[str], float], Awaitable[None]] | None = None

    @property
    def in_swarm(self) -> bool:
        return self._notify is not None

    # ------------------------------------------------------------------------------------------------- the membership

    def begin(
        self, notify: Callable[[], None], wait_for_networks: Callable[[frozenset[str], float], Awaitable[None]]
    ) -> None:
        """Starts to ask the managers, because a membership begins.

        `notify` sends the node's description again, and `wait_for_networks` waits for networks on this node.

        Repeats the requests of the containers that an earlier process of the agent attached."""
        self._notify, self._wait_for_networks = notify, wait_for_networks
        asked = {container_id for container_id, _ in self._requests}
        for container_id, wiring in self._wirings().items():
            if container_id in asked:
                continue
            for interface in wiring.interfaces:
                if interface.vni:
                    self._requests[container_id, interface.network_id] = types.AttachmentRequest(
                        container_id=container_id,
                        network=interface.network_id,
                        names=interface.names,
                        address=interface.address,
                    )

    def end(self) -> None:
        """Drops all requests, because the membership ends and its networks are gone."""
        self._notify = self._wait_for_networks = None
        self._requests.clear()
        for waiting in self._waiting.values():
            if not waiting.done():
                waiting.set_exception(FailedPrecondition("this host left the swarm"))

    def requests(self) -> list[types.AttachmentRequest]:
        return list(self._requests.values())

    def answered(self, responses: Iterable[types.ContainerAttachment]) -> None:
        for response in responses:
            key = response.request.container_id, response.request.network
            waiting = self._waiting.get(key)
            if waiting is not None and not waiting.done() and response.request == self._requests.get(key):
                waiting.set_result(response)

    # ------------------------------------------------------------------------------------------------- the containers

    async def obtain(
        self, container_id: str, network: str, names: Iterable[str], *, address: str = ""
    ) -> types.NetworkAttachment:
        """Returns the container's attachment to a network of the swarm, once the network is set up on this node.

        `network`: its name or id. An empty `address` lets the managers choose. Raises SwarmError."""
        notify, wait_for_networks = self._notify, self._wait_for_networks
        if notify is None or wait_for_networks is None:
            raise NotFound(f"network {network} not found")
        key = container_id, network
        self._attempts += 1
        self._requests[key] = types.AttachmentRequest(
            container_id=container_id, network=network, names=names, address=address, attempt=self._attempts
        )
        try:
            _check(self._requests[key], self._requests.values())
        except SwarmError:
            del self._requests[key]
            raise
        self._waiting[key] = asyncio.get_running_loop().create_future()
        try:
            notify()
            async with asyncio.timeout(self._timeout):
                response = await self._waiting[key]
            if response.error:
                raise kind_named(response.error_kind)(response.error)
            await wait_for_networks(frozenset({response.attachment.network_id}), NETWORK_TIMEOUT)
        except BaseException as error:
            self.release(container_id, network)
            if isinstance(error, TimeoutError):
                raise Unavailable(
                    f"network {network}: the swarm gave the container no address within {self._timeout:g} s; does every "
                    "manager run this version?"
                ) from error
            raise
        finally:
            del self._waiting[key]
        return response.attachment

    def release(self, container_id: str, network: str = "") -> None:
        """Releases the container's address on `network`, or all its addresses."""
        gone = [key for key in self._requests if key[0] == container_id and network in ("", key[1])]
        for key in gone:
            del self._requests[key]
        if gone and self._notify is not None:
            self._notify()


def _check(request: types.AttachmentRequest, requests: Iterable[types.AttachmentRequest]) -> None:
    """Refuses what managers would refuse, because they would end the node's session then."""
    for name in (request.network, request.address, *request.names):
        if not is_word(name):
            raise InvalidArgument(f"{name!r} contains control characters; remove them")
    if sum(one.ByteSize() for one in requests) > MAX_BYTES:
        raise ResourceExhausted("too many containers of this host are on networks of the swarm; remove some")
