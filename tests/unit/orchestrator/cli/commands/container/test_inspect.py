"""`swarmctl inspect` finds objects of any kind."""

import json
from collections.abc import Callable

import pytest
from swarm.basics.errors import InvalidArgument
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types

from tests.support.cli.scripted import Result, Script

Run = Callable[..., Result]


@pytest.mark.parametrize("flags", [[], ["--type", "task"]])
def test_a_task(script: Script, swarmctl: Run, flags: list[str]) -> None:
    task = types.Task(id="t1", slot=2, status={"state": types.TASK_STATE_RUNNING})
    revision = types.ServiceRevision(spec={"mode": {"replicated": {}}})
    script.answers["GetTask"] = control.GetTaskResponse(task=task, revision=revision)
    script.answers["ListNetworks"] = control.ListNetworksResponse()
    script.answers["Inspect"] = InvalidArgument("this is no name of an image")
    (found,) = json.loads(swarmctl("inspect", *flags, "t1").out)
    assert (found["ID"], found["Slot"]) == ("t1", 2)
    assert swarmctl("inspect", *flags, "-f", "{{.Status.State}} [{{.Status.Err}}]", "t1").lines == ["running []"]


def test_an_unknown_kind_is_refused_with_the_known_ones(swarmctl: Run) -> None:
    result = swarmctl("inspect", "--type", "pod", "t1")
    assert result.code == 2 and "service, task, node" in result.err
