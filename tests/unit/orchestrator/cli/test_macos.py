"""Runs the client without Linux-only modules and functions. tests/cluster/servers/test_setup.py does so with real servers."""

import signal
import subprocess
import sys

import pytest
from swarm.text.signals import parse_signal

from tests.support import like_macos

LOAD_EVERYTHING = """
import importlib, pkgutil
import orchestrator.cli, orchestrator.client, orchestrator.servers
for package in (orchestrator.cli, orchestrator.client, orchestrator.servers):
    for module in pkgutil.walk_packages(package.__path__, package.__name__ + "."):
        print(importlib.import_module(module.name).__name__)
from swarm.text.signals import parse_signal
print(parse_signal("SIGPWR"), parse_signal("RTMIN+3"))
"""


def run(*words: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, like_macos.__file__, *words]
    return subprocess.run(command, capture_output=True, text=True, timeout=300, check=False)


@pytest.mark.essential
@pytest.mark.slow
def test_every_module_of_the_client_loads() -> None:
    done = run("-c", LOAD_EVERYTHING)
    assert done.returncode == 0, done.stderr
    assert "orchestrator.cli.commands.stack.deploy\n" in done.stdout
    assert done.stdout.endswith("30 37\n")


@pytest.mark.slow
@pytest.mark.parametrize("command", ["lab ls", "system install", "system uninstall"])
def test_a_command_for_linux_says_so(command: str) -> None:
    done = run(*command.split())
    assert done.returncode == 10
    assert "needs Linux" in done.stderr
    assert done.stderr.count("\n") == 1


def test_signals_have_the_numbers_of_linux() -> None:
    for name, number in signal.Signals.__members__.items():
        assert parse_signal(name) == number
