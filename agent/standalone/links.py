"""The variables that `--link` gives a container in the network `bridge`. Old images read their database's password there."""

from collections.abc import Callable, Iterator

from swarm.basics.errors import NotFound
from swarm.basics.names import split_link
from swarm.v1.containers_pb2 import LocalContainer, LocalContainerSpec

from agent.network.bridge.store import DEFAULT


def variables(name: str, spec: LocalContainerSpec, find: Callable[[str], LocalContainer]) -> Iterator[str]:
    """The environment variables for a container's links: ALIAS_NAME and ALIAS_ENV_….

    Addresses change, so only /etc/hosts has them."""
    for endpoint in spec.endpoints:
        if endpoint.network != DEFAULT:
            continue
        for link in endpoint.links:
            target, alias = split_link(link)
            prefix = _prefix(alias)
            yield f"{prefix}_NAME=/{name}/{alias}"
            for text in find(target).environment:
                if text.partition("=")[0] not in ("HOME", "HOSTNAME", "PATH"):
                    yield f"{prefix}_ENV_{text}"


def without(record: LocalContainer, alias: str) -> LocalContainer:
    """The record without a link and its variables. Raises NotFound."""
    changed = LocalContainer()
    changed.CopyFrom(record)
    for endpoint in changed.spec.endpoints:
        endpoint.links[:] = [link for link in endpoint.links if split_link(link)[1] != alias]
    if changed == record:
        raise NotFound(f"container {record.name} has no link {alias}")
    own = f"{_prefix(alias)}_NAME=/", f"{_prefix(alias)}_ENV_"
    for texts in (changed.spec.task.container.env, changed.environment):
        texts[:] = [text for text in texts if not text.startswith(own)]
    return changed


def _prefix(alias: str) -> str:
    return alias.upper().replace("-", "_")
