"""Decides the steps that give a new node the place of an old one. Pure.

A live manager keeps its vote until the new one has its own. A dead one loses it first, so that the quorum never depends on
a manager that is still joining. The old node is removed last, and never while only it has some data.
"""

import re
from collections.abc import Iterable, Sequence
from copy import deepcopy
from dataclasses import dataclass

from swarm.basics.errors import FailedPrecondition, InvalidArgument, NotFound
from swarm.rules.task_causes import is_out_of_service
from swarm.specs.https.proxies import ADDRESS_LABEL
from swarm.specs.scheduling.constraints import parse_constraint
from swarm.text.advice import swarmctl
from swarm.v1.overview_pb2 import Maintenance, Shortage
from swarm.v1.types_pb2 import (
    AVAILABILITY_ACTIVE,
    AVAILABILITY_DRAIN,
    NODE_ROLE_MANAGER,
    NODE_ROLE_WORKER,
    NODE_STATE_DOWN,
    NODE_STATE_READY,
    Node,
    NodeSpec,
    Service,
)

from orchestrator.wording.objects import name_of, only_node

# Labels of the new node. A repeated command needs them after the old node has lost its role, or was removed.
OLD_ID, OLD_NAME, OLD_ROLE = "swarm.replaces.id", "swarm.replaces.name", "swarm.replaces.role"
_SSH_DESTINATION = re.compile(r"[@:,]|^\d+(\.\d+){3}$")  # never a node's name, whatever a host calls itself


@dataclass(frozen=True)
class ReplacementStep:
    """One step of a node's replacement.

    With `node`, it merges `change` into that node's spec, or removes the node. Otherwise it only waits."""

    text: str
    node: Node | None = None
    change: NodeSpec | None = None


def is_down(node: Node) -> bool:
    """Whether the node is really down. An unfit node is not: it still has its data, and may run tasks."""
    return node.status.state == NODE_STATE_DOWN and not is_out_of_service(node)


def _unfit(node: Node) -> str:
    return f"{name_of(node)} is unfit, but still runs; repair it so that its volumes can move, or turn it off"


def _named(nodes: Sequence[Node], reference: str) -> list[Node]:
    exact = [node for node in nodes if node.id == reference]
    return exact or [node for node in nodes if reference and reference in (name_of(node), node.description.hostname)]


def find_joined(nodes: Sequence[Node], host: str, old: str) -> Node | None:
    """The node that HOST names. None if it is an address for ssh, as the name of the dead node may be.

    Any host can take any name. So a name that two nodes have means neither, unless an earlier run has chosen one."""
    found = [] if _SSH_DESTINATION.search(host) else _named(nodes, host)
    chosen = [node for node in found if node.spec.labels.get(OLD_ID) in {each.id for each in found}]
    if all(map(is_down, found)):
        if any(node not in _named(nodes, old) for node in found):
            raise FailedPrecondition(f'node "{host}" is down; start it, or name another host')
        return None
    return only_node(chosen or found, host)


def find_old(nodes: Sequence[Node], reference: str, new: Node) -> Node | None:
    """The node to replace. None if an earlier run has removed it. Raises NotFound, InvalidArgument."""
    if old := only_node([node for node in _named(nodes, reference) if node.id != new.id], reference):
        return old
    if reference in (new.spec.labels.get(OLD_ID), new.spec.labels.get(OLD_NAME)):
        return None
    if _named(nodes, reference):
        raise InvalidArgument(f'node "{reference}" cannot replace itself; name another host')
    raise NotFound(f'node "{reference}" was not found; `swarmctl node ls` lists the names and ids')


def inheritance(old: Node, new: Node) -> NodeSpec:
    """What is added to the new node's spec. Its own labels stay, such as another zone."""
    labels = {key: value for key, value in old.spec.labels.items() if key != ADDRESS_LABEL}
    role = "manager" if old.spec.desired_role == NODE_ROLE_MANAGER else "worker"
    labels |= {**new.spec.labels, OLD_ID: old.id, OLD_NAME: name_of(old), OLD_ROLE: role}
    return NodeSpec(labels=labels, availability=AVAILABILITY_ACTIVE)


def check_fits(old: Node, new: Node, nodes: Sequence[Node], services: Iterable[Service]) -> None:
    """Raises FailedPrecondition if the old node is unfit, the new one cannot take its role, or a service has no node left."""
    if is_out_of_service(old):
        raise FailedPrecondition(_unfit(old))
    if new.behind_nat and old.spec.desired_role == NODE_ROLE_MANAGER:
        raise FailedPrecondition(f"{name_of(new)} is behind NAT, so it cannot replace a manager; name another host")
    successor = deepcopy(new)
    successor.spec.MergeFrom(inheritance(old, new))
    if new.role != NODE_ROLE_MANAGER:
        successor.role = old.role
    left = [successor, *(node for node in nodes if node.id not in (old.id, new.id))]
    commands = []
    for service in services:
        if not _unmet(service, old) and all(_unmet(service, node) for node in left):
            unmet = _unmet(service, successor)
            commands.append(swarmctl("service update --detach --constraint-rm {} {}", unmet, service.spec.name))
    if commands:
        advice = f"constraints tie services to {name_of(old)}; first remove them, also from the Compose files:"
        raise FailedPrecondition("\n  ".join((advice, *commands)))


def check_movable(state: Maintenance) -> None:
    """Raises FailedPrecondition if only the old node has data that no drain can move."""
    if state.refusal:
        raise FailedPrecondition(state.refusal)


def _unmet(service: Service, node: Node) -> list[str]:
    return [text for text in service.spec.task.placement.constraints if not parse_constraint(text).allows(node)]


def tolerated(old: Node | None, state: Maintenance) -> list[Shortage]:
    """What is broken anyway, and not worth a wait. `state` is that of the old node, or after its removal that of the new."""
    is_in_service = old is not None and not is_down(old) and old.spec.availability != AVAILABILITY_DRAIN
    return [each for each in state.shortages if is_in_service or not each.involves_node]


def next_step(old: Node, new: Node, state: Maintenance, *, is_given_up: bool) -> ReplacementStep:
    """The next step in the replacement of a node.

    `state` is that of the old node. `is_given_up`: the user has agreed to remove it although it is down.

    Raises FailedPrecondition if it has data that cannot move."""
    if new.status.state != NODE_STATE_READY:
        return ReplacementStep(f"Waiting: {name_of(new)} is not ready")
    if is_out_of_service(old):
        return ReplacementStep(f"Waiting: {_unfit(old)}")
    if is_down(old) and not is_given_up:
        return ReplacementStep(f"Waiting: {name_of(old)} has gone down; start it, or repeat the command to give it up")
    check_movable(state)
    if new.spec.labels.get(OLD_ID) != old.id:
        return ReplacementStep(f"Giving {name_of(new)} the labels of {name_of(old)}", new, inheritance(old, new))
    if is_down(old):
        step = _demotion(old) or _promotion(new, state)
    else:
        step = _promotion(new, state) or _drain(old, state) or _demotion(old)
    return step or ReplacementStep(f"Removing {name_of(old)}", old)


def _promotion(new: Node, state: Maintenance) -> ReplacementStep | None:
    if new.spec.labels.get(OLD_ROLE) != "manager" or (new.id in state.voters and new.role == NODE_ROLE_MANAGER):
        return None
    return ReplacementStep(f"Promoting {name_of(new)}", new, NodeSpec(desired_role=NODE_ROLE_MANAGER))


def _drain(old: Node, state: Maintenance) -> ReplacementStep | None:
    if old.spec.availability == AVAILABILITY_DRAIN and not state.remains:
        return None
    why = next((f": {text}" for text in (*state.holds, *state.remains)), "")
    return ReplacementStep(f"Draining{why}", old, NodeSpec(availability=AVAILABILITY_DRAIN))


def _demotion(old: Node) -> ReplacementStep | None:
    if NODE_ROLE_MANAGER not in (old.role, old.spec.desired_role):
        return None
    return ReplacementStep(f"Demoting {name_of(old)}", old, NodeSpec(desired_role=NODE_ROLE_WORKER))
