"""The variables that `--link` gives a container in the network `bridge`. Old images read their database's password there."""

from __future__ import annotations

from collections.abc import Callable, Iterator

from swarm.v1.containers_pb2 import LocalContainer, LocalContainerSpec

from agent.network.local_store import DEFAULT


def variables(name: str, spec: LocalContainerSpec, find: Callable[[str], LocalContainer]) -> Iterator[str]:
    """ALIAS_NAME and ALIAS_ENV_…. Addresses change, so only /etc/hosts has them."""
    for link in (link for endpoint in spec.endpoints if endpoint.network == DEFAULT for link in endpoint.links):
        target, _, alias = link.partition(":")
        alias = (alias or target).rpartition("/")[2]
        prefix = alias.upper().replace("-", "_")
        yield f"{prefix}_NAME=/{name}/{alias}"
        for text in find(target).environment:
            if text.partition("=")[0] not in ("HOME", "HOSTNAME", "PATH"):
                yield f"{prefix}_ENV_{text}"
