"""`node drain` and `node reboot` wait for workers that finish their jobs, and `status` says that they are there."""

from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from unittest.mock import Mock

import pytest
from swarm.v1 import types_pb2 as types

from orchestrator.cli.commands.maintenance import drain, reboot
from orchestrator.core.controllers.drains import tasks_left_on_drained_node
from orchestrator.servers.maintenance import boots, reboots, waiting
from orchestrator.servers.maintenance.finishing import Finishing, cut_short, plan_notes
from tests.support.simulations.advice import command_line
from tests.support.simulations.advice.cases import Advice, found, opened
from tests.support.simulations.advice.command_line import CommandLine
from tests.support.simulations.control_plane.observations import state
from tests.support.simulations.control_plane.workers import GRACE, Setting, Workers, stop_first, with_data


def is_global(spec: types.ServiceSpec) -> None:
    getattr(spec.mode, "global").SetInParent()


def starts_first(_: types.ServiceSpec) -> None:
    """The default of `Workers`."""


@pytest.fixture(autouse=True)
def _quickly(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(command_line, "STEP", 30.0)
    monkeypatch.setattr(drain, "POLL_INTERVAL", 0.02)


@contextmanager
def working(setting: Setting = starts_first) -> Iterator[tuple[Workers, CommandLine, str]]:
    """Also yields the node of a worker."""
    world = Workers(setting)
    with opened(world) as terminal:
        yield world, terminal, world.serving(world.id)[-1].node_id


@pytest.mark.slow
@pytest.mark.parametrize("setting", [starts_first, stop_first, is_global])
def test_a_drain_returns_when_the_worker_has_finished(setting: Setting, capsys: pytest.CaptureFixture[str]) -> None:
    with working(setting) as (world, terminal, node):
        terminal.enter(f"swarmctl node drain {node}")
        assert node not in world.containers().values()
    assert capsys.readouterr().err.count("to stop (at most 15m, until ") == 1


@pytest.mark.slow
@pytest.mark.parametrize(
    ("command", "code"), [("drain --detach", 0), ("drain --wait-timeout 0s", 7), ("update --availability drain", 0)]
)
def test_status_names_the_worker_if_the_command_has_not_waited(command: str, code: int) -> None:
    with working() as (world, terminal, node):
        assert terminal.exit_code(f"swarmctl node {command} {node}") == code
        world.run(20)
        (note,) = found(terminal, "node:drained")
        assert note.problem.startswith("is drained, but still waits for worker.1 to stop (at most 15m, until ")
        terminal.log.has_written.clear = (
            terminal.log.has_written.set
        )  # time passes, although the node is drained already
        Advice(terminal, note.advice).enter("node drain")
        assert [each.problem for each in found(terminal, "node:drained")] == ["is drained and gets no tasks"]


@pytest.mark.slow
def test_a_drain_stops_waiting_for_a_node_that_goes_down(capsys: pytest.CaptureFixture[str]) -> None:
    with working() as (world, terminal, node):
        world.after(GRACE / 2, lambda: world.cut(node))
        terminal.enter(f"swarmctl node drain {node}")
    assert f"{node} is down, so it is unknown whether worker.1 could finish" in capsys.readouterr().err


@pytest.mark.slow
def test_a_drain_fails_if_a_task_outlasts_its_grace_period(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(drain, "seconds_of", lambda _: 0.0)
    with working() as (_, terminal, node):
        assert terminal.exit_code(f"swarmctl node drain {node}") == 10
    assert "has not stopped worker.1 within the grace period" in " ".join(capsys.readouterr().err.split())


def test_a_global_task_is_awaited_before_the_managers_have_marked_it() -> None:
    world = Workers(is_global)
    world.set_availability("n1", types.AVAILABILITY_DRAIN)
    (awaited,) = tasks_left_on_drained_node(world.snapshot, world.snapshot.nodes["n1"], world.now)
    assert not awaited.why_stays and not awaited.lacks_successor


@pytest.mark.slow
@pytest.mark.parametrize("setting", [starts_first, stop_first])
def test_a_reboot_begins_when_the_worker_has_moved_and_finished(
    setting: Setting, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    at_reboot: list[set[str]] = []  # the nodes with containers
    with working(setting) as (world, terminal, node):
        monkeypatch.setattr(reboot, "reach", lambda *_, **__: nullcontext(Mock(servers={node: Mock()})))
        monkeypatch.setattr(boots, "read_boot", lambda _: boots.Boot(str(len(at_reboot))))
        monkeypatch.setattr(boots, "reboot", lambda _: at_reboot.append(set(world.containers().values())))
        monkeypatch.setattr(boots, "forget", Mock())
        monkeypatch.setattr(reboots.host, "read_host", Mock())
        monkeypatch.setattr(reboots, "SETTLE_TIME", 0.0)
        monkeypatch.setattr(waiting, "POLL_INTERVAL", 0.02)
        terminal.enter(f"swarmctl node reboot --yes {node}")
    said = " ".join("".join(capsys.readouterr()).split())
    assert "with a grace period of up to 15m: worker.1" in said and "finishing its work (at most 15m, until " in said
    assert len(at_reboot) == 1 and node not in at_reboot[0] and world.serving(world.id)


@pytest.mark.parametrize(("setting", "nodes"), [(with_data, 4), (is_global, 4), (starts_first, 1)])
def test_a_worker_that_cannot_move_stops_with_its_host(setting: Setting, nodes: int) -> None:
    world = Workers(setting, nodes=nodes)
    (task,) = state(world, world.serving(world.id)[0].node_id).slow_tasks
    assert not Finishing(pytest.fail).advance([task]) and not cut_short([task])
    task.grace_period.FromSeconds(3600)
    assert list(plan_notes([task], force=False)) == [
        f"Stops with the host, and gets only 20m of its grace period: {task.name}"
    ]
    assert "would get only 20m" in Finishing(pytest.fail).advance([task]), "the user has not seen that"
    assert not Finishing(pytest.fail, ["worker"]).advance([task])
