"""Keeps the connections to a registry for a moment, because a deployment asks it about one image after the other.

A new connection costs three round trips, and its TLS settings 20 ms. A link keeps no answer and no credentials, so each
lookup still asks the registry.
"""

import asyncio
import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field

from swarm.http.client import Connections
from swarm.identity.peers import TlsFiles

from agent.images.registry.sources import PullSource, certificates_of

LIFETIME = 1.0  # seconds after its first use; servers keep idle connections longer, and new certificates apply soon
type _Key = tuple[str, bool, TlsFiles | None]


@dataclass(eq=False)
class Link:
    """The connections to one registry, and what they have found out about it."""

    only_cluster: bool  # trust only the cluster's CA, until the registry shows another certificate
    scheme: str = ""  # unknown before the first response
    contexts: dict[bool, ssl.SSLContext] = field(default_factory=dict)  # key: whether any certificate is accepted
    connections: Connections = field(default_factory=Connections)
    expiry: asyncio.Task[None] | None = None


class Links:
    """Lends each link to one user at a time."""

    def __init__(self) -> None:
        self._idle: dict[_Key, Link] = {}

    @asynccontextmanager
    async def to(self, source: PullSource, tls: TlsFiles | None) -> AsyncIterator[Link]:
        """Lends a link to the source's registry.

        `tls` is the node's certificate. After an error, the next user gets a new link."""
        registry = source.reference.registry
        key = registry, source.insecure, tls
        link = self._idle.pop(key, None) or Link(only_cluster=tls is not None and certificates_of(registry) is None)
        try:
            yield link
            if key not in self._idle and not (link.expiry and link.expiry.done()):
                self._idle[key] = link
                link.expiry = link.expiry or asyncio.create_task(self._expire(key, link))
        finally:
            if self._idle.get(key) is not link:
                await link.connections.aclose()

    async def _expire(self, key: _Key, link: Link) -> None:
        try:
            await asyncio.sleep(LIFETIME)
        finally:
            if self._idle.get(key) is link:  # otherwise its user closes it
                del self._idle[key]
                await link.connections.aclose()
