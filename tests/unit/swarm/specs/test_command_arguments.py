"""A check runs as written, whatever the entrypoint of its service."""

import subprocess

import pytest
from swarm.specs.commands import arguments_for
from swarm.v1.types_pb2 import ContainerSpec


@pytest.mark.parametrize("entrypoint", [[], ["env"], ["sh", "-c"], ["env", "/bin/sh", "-ec"]])
@pytest.mark.parametrize("command", [["sh", "-c", "exit 1"], ["test", "a b", "=", "a"], ["false"]])
def test_a_failing_command_fails(entrypoint: list[str], command: list[str]) -> None:
    arguments = arguments_for(ContainerSpec(command=entrypoint), command)
    assert subprocess.run([*entrypoint, *arguments], stdin=subprocess.DEVNULL, timeout=30, check=False).returncode == 1
