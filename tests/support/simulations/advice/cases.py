"""A case arranges a situation, follows the advice that `status` prints there, and requires that the finding ends.

If one command is all that it takes, `case` registers the situation. Otherwise a test has the decorator `follows`, and takes
its steps inside `advised`. Stand-ins play hosts and the outside world, but only the advice may end the finding.
"""

import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, NamedTuple

import pytest
from swarm.v1 import types_pb2 as types
from swarm.v1.overview_pb2 import Finding

from orchestrator.core.store import Update, copy_of
from orchestrator.features.findings.routes.sites import route_certificate_findings
from tests.support.simulations.advice.command_line import CommandLine
from tests.support.simulations.control_plane.world import World

HOSTILE = "w1; echo x"
COMMANDS = re.compile(r"swarmctl (?>'[^']*'|.)*?(?=[,;.] |`| \(| frees | uses | sends | changes | chooses |$)")


class Case(NamedTuple):
    finding: str  # TYPE:KIND
    arrange: Callable[[], World]
    command: str  # a part of the one that is run
    blanks: dict[str, str]  # for the words in capitals


CASES: list[Case] = []
FOLLOWED: set[str] = set()  # the findings of `follows`


def case(finding: str, command: str, **blanks: str) -> Callable[[Callable[[], World]], Callable[[], World]]:
    def register(arrange: Callable[[], World]) -> Callable[[], World]:
        CASES.append(Case(finding, arrange, command, blanks))
        return arrange

    return register


def follows(*findings: str) -> pytest.MarkDecorator:
    """Gives the test the parameter `finding`."""
    FOLLOWED.update(findings)
    return pytest.mark.parametrize("finding", findings)


def cases_of(module: str) -> list[Any]:
    """The parameters for the test of a module's cases, with the markers of their situations."""
    own = [each for each in CASES if each.arrange.__module__ == module]
    return [
        pytest.param(each, id=f"{each.arrange.__name__}, {each.command}", marks=getattr(each.arrange, "pytestmark", ()))
        for each in own
    ]


def change(world: World, stored: Any, **fields: Any) -> None:
    changed = copy_of(stored)
    changed.MergeFrom(type(stored)(**fields))
    world._api([Update(changed)])


def swarm(**spec: Any) -> World:
    world = World(1, nodes=3)
    change(world, world.snapshot.cluster, spec=spec)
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
    if finding == "sites:*":
        return list(route_certificate_findings(terminal.world.snapshot, terminal.world.now))
    return [each for each in terminal.findings() if f"{each.type}:{each.kind}" == finding]


def problems(terminal: CommandLine) -> dict[tuple[str, str, str], str]:
    return {(each.type, each.name, each.kind): each.problem for each in terminal.findings() if not each.note}


class Advice(NamedTuple):
    terminal: CommandLine
    text: str

    def enter(self, part: str, **blanks: str) -> None:
        """Runs the command that has this part. `blanks` are for the words in capitals."""
        lines = [each for each in COMMANDS.findall(self.text) if part in each]
        assert lines, self.text
        line = lines[0]
        for blank, value in blanks.items():
            line = re.sub(rf"\[?\b{blank}\b\]?", value, line)
        self.terminal.enter(line)


@contextmanager
def advised(terminal: CommandLine, finding: str, says: str = "", *, leaves_note: bool = False) -> Iterator[Advice]:
    """The block follows the advice. Then the finding must end, and no new problem may begin.

    `says` is the sentence of the advice that the block acts on. With `leaves_note`, the finding only stops being a problem."""

    def remains() -> list[Finding]:
        return [each for each in found(terminal, finding) if not (leaves_note and each.note)]

    world = terminal.world
    assert remains(), problems(terminal)
    world.run(40)  # it does not end by itself
    (shown,), before = found(terminal, finding), problems(terminal)
    assert says in shown.advice
    assert not any(f"{each}." in shown.advice for each in COMMANDS.findall(shown.advice)), "users paste the full stop"
    yield Advice(terminal, shown.advice)
    for _ in range(12):  # some end only after two copies of a volume
        world.run(15)
        if not remains():
            break
    world.run(30)
    assert not remains()
    assert not [(key, problem) for key, problem in problems(terminal).items() if key not in before]


def check(tried: Case) -> None:
    with opened(tried.arrange()) as terminal, advised(terminal, tried.finding) as advice:
        advice.enter(tried.command, **tried.blanks)
