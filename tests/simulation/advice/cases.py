"""A case arranges a situation, follows the advice that `status` prints there, and requires that the finding ends."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, NamedTuple

import pytest
from swarm.v1 import types_pb2 as types
from swarm.v1.overview_pb2 import Finding

from orchestrator.store import Update, copy_of
from tests.simulation.advice.command_line import CommandLine
from tests.simulation.control_plane.world import World

HOSTILE = "w1; echo x"
COMMANDS = re.compile(r"swarmctl (?>'[^']*'|.)*?(?=[,;.] |`| \(| frees | uses |$)")


class Case(NamedTuple):
    finding: str  # TYPE:KIND
    arrange: Callable[[], World]
    command: str  # a part of the one that is run
    blanks: dict[str, str]  # for the words in capitals


CASES: list[Case] = []


def case(finding: str, command: str, **blanks: str) -> Callable[[Callable[[], World]], Callable[[], World]]:
    def register(arrange: Callable[[], World]) -> Callable[[], World]:
        CASES.append(Case(finding, arrange, command, blanks))
        return arrange

    return register


def cases_of(module: str) -> list[Any]:
    """The parameters for the test of a module's cases."""
    own = [each for each in CASES if each.arrange.__module__ == module]
    return [pytest.param(each, id=f"{each.arrange.__name__}, {each.command}") for each in own]


def change(world: World, stored: Any, **fields: Any) -> None:
    changed = copy_of(stored)
    changed.MergeFrom(type(stored)(**fields))
    world._api([Update(changed)])


def swarm(**spec: Any) -> World:
    world = World(1, nodes=3)
    change(world, world.snapshot.cluster, spec={"defaults_level": 9, "safe_updates": True} | spec)
    return world


def start(world: World, spec: types.ServiceSpec, name: str = "web") -> str:
    spec.update.monitor.FromSeconds(2)
    service_id = world.create_service(name, spec)
    world.run(10)
    return service_id


def with_volume(spec: types.ServiceSpec, source: str) -> types.ServiceSpec:
    spec.task.container.mounts.add(type=types.MOUNT_TYPE_VOLUME, source=source, target=f"/{source[0]}")
    return spec


def lose(world: World, node_id: str) -> World:
    world.crash(node_id)
    world.run(30)
    return world


@contextmanager
def opened(world: World) -> Iterator[CommandLine]:
    with CommandLine(world, Path("control.sock").absolute()) as terminal:
        change(world, world.snapshot.cluster, ca=terminal.api.authority.state())
        for node in world.snapshot.nodes:  # what real nodes have, and the API asks for
            change(world, node, spec={"desired_role": node.spec.desired_role or node.role})
        world.run(45)
        yield terminal


def found(terminal: CommandLine, finding: str) -> list[Finding]:
    if finding == "swarm:*":
        return [each for each in terminal.findings() if each.kind == "admin-expiring"]
    return [each for each in terminal.findings() if f"{each.type}:{each.kind}" == finding]


def follow(terminal: CommandLine, tried: Case) -> None:
    (finding,) = found(terminal, tried.finding)
    line = next(each for each in COMMANDS.findall(finding.advice) if tried.command in each)
    for blank, value in tried.blanks.items():
        line = re.sub(rf"\[?\b{blank}\b\]?", value, line)
    terminal.enter(line)


def check(tried: Case) -> None:
    world = tried.arrange()
    with opened(world) as terminal:
        assert found(terminal, tried.finding)
        world.run(40)  # it does not end by itself
        follow(terminal, tried)
        for _ in range(12):  # some end only after two copies of a volume
            world.run(15)
            if not found(terminal, tried.finding):
                break
        world.run(30)
        assert not found(terminal, tried.finding)
