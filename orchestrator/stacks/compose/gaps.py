"""Decides about gaps: protections that the files ask for, and that the swarm would not give.

A gap is an error, unless a service already runs with it. The service then gets a label that names the gap, and `status`
reports it. A gap that opens routes or ports exists already if all of them are open. Of other gaps, only that label tells.
"""

import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import replace
from typing import Any

from swarm.basics.names import GAPS_LABEL
from swarm.specs.gaps import SEPARATOR, gaps_of
from swarm.specs.https.guards import guards_of, prefix_of
from swarm.specs.networking.ports import each_port
from swarm.specs.storage.volumes import volume_mounts
from swarm.v1.routes_pb2 import Route
from swarm.v1.types_pb2 import PORT_PROTOCOL_UDP, ServiceSpec

from orchestrator.stacks.compose.keys import GAPS
from orchestrator.stacks.compose.nodes import Entrance, Gap, Node, Problems
from orchestrator.stacks.compose.project_files import Deployed

MAX_NAME = 120  # characters of one gap in the label
UNLESS_RUNNING = "`deploy` refuses this, unless the stack already runs that way"
_EVERYBODY = "0.0.0.0/0"


def settle_gaps(specs: Mapping[str, ServiceSpec], deployed: Callable[[], Deployed], problems: Problems) -> None:
    """Turns each gap into an error, or into a warning and a label. `specs`: by their keys in the files."""
    for gap in problems.gaps:
        concerned = list(_concerned(gap, specs).values())
        if not concerned and gap.services is not None:
            continue
        if not problems.needs_inputs:  # only a swarm knows what runs
            problems.warn(gap.node, f"{UNLESS_RUNNING}: {gap.message}")
        elif gap.exists or _exists(gap, concerned, deployed()):
            problems.warn(gap.node, f"accepted only because the stack already runs that way: {gap.message}")
            for spec in concerned:
                spec.labels[GAPS_LABEL] = SEPARATOR.join(sorted({*gaps_of(spec), _name(gap)}))
        else:
            problems.error(gap.node, gap.message)


def gap_entries(gaps: Iterable[Gap], specs: Mapping[str, ServiceSpec]) -> Iterator[dict[str, Any]]:
    """The entries of `x-gaps`. They keep the gaps of manifests, which their translation would not show."""
    for gap in gaps:
        concerned = _concerned(gap, specs)
        if concerned or gap.services is None:
            opened = sorted({each for spec in concerned.values() for each in _opened(gap, spec)}) if gap.opens else []
            entry = {"key": gap.node.key, "message": gap.message}
            details: dict[str, Any] = {
                "services": gap.services and list(concerned),
                "field": gap.field,
                "volume": gap.volume,
            }
            details["opens"] = [each._asdict() for each in opened]
            yield entry | {name: value for name, value in details.items() if value}


def stated_gaps(model: Node) -> Iterator[Gap]:
    """The reverse of `gap_entries`."""
    for entry in model.child(GAPS).value or ():
        opened = {Entrance(*map(each.get, Entrance._fields)) for each in entry.get("opens") or ()}
        yield Gap(
            replace(entry, key=entry.get("key")),
            entry.get("message"),
            entry.get("services"),
            opened.__contains__ if opened else None,
            entry.get("field") or "",
            entry.get("volume") or "",
        )


def _concerned(gap: Gap, specs: Mapping[str, ServiceSpec]) -> dict[str, ServiceSpec]:
    named = {key: spec for key, spec in specs.items() if gap.services is None or key in gap.services}
    return {key: spec for key, spec in named.items() if not gap.opens or _opened(gap, spec)}


def _exists(gap: Gap, concerned: list[ServiceSpec], deployed: Deployed) -> bool:
    stored = {spec.name: spec for spec in deployed.services}
    if gap.opens:
        return all(_opened(gap, new) <= _opened(gap, stored.get(new.name, ServiceSpec())) for new in concerned)
    pairs = [(stored[new.name], new) for new in concerned if new.name in stored]
    if any(_has(old, gap.field) and not _has(new, gap.field) for old, new in pairs):
        return False
    users = (old for old, _ in pairs if gap.volume in ("", *(each.source for each in volume_mounts(old.task))))
    return any(deployed.has_run_with(old.name, _name(gap), gaps_of) for old in users)


def _name(gap: Gap) -> str:
    """The key of a gap, without positions in lists, because these change with other entries."""
    return re.sub(r"\[\d+\]|[^ -~]|;", "", gap.node.key)[:MAX_NAME]


def _has(spec: ServiceSpec, field: str) -> bool:
    """Whether the field with this path is set."""
    value = spec
    for name in field.split("."):
        given = {each.name: content for each, content in value.ListFields()}
        if name not in given:
            return False
        value = given[name]
    return True


def _opened(gap: Gap, spec: ServiceSpec) -> set[Entrance]:
    return set(filter(gap.opens, _entrances(spec)))


def _entrances(spec: ServiceSpec) -> Iterator[Entrance]:
    for route in filter(_is_public, spec.routes):
        yield Entrance(route.port, route=str(prefix_of(route)))
    for port in each_port(spec.ports):
        if not port.host_ip:
            yield Entrance(
                port.target_port, "udp" if port.protocol == PORT_PROTOCOL_UDP else "tcp", port.published_port
            )


def _is_public(route: Route) -> bool:
    return not route.redirect and guards_of(route).keys() <= ({"allow"} if _EVERYBODY in route.allow else set())
