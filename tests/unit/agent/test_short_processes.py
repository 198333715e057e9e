"""The agent's short Python processes come from the fork server."""

import re
import subprocess
import sys
from pathlib import Path

import pytest
from swarm.host.process import kill_group, run, start_helper
from swarm.host.python import python

import agent
from agent.host import processes

# The entry points that the agent does not start as helpers.
LONG_LIVED = {
    *("agent.main", "agent.host.unprivileged", "agent.node.stand_in"),
    *("agent.network.resolver", "agent.network.ipv6.relay", "agent.volumes.guard"),
}


def short_programs() -> set[str]:
    root = Path(agent.__file__).parents[1]
    programs = [path for path in root.glob("agent/**/*.py") if re.search("^if __name__ ==", path.read_text(), re.M)]
    return {".".join(path.relative_to(root).with_suffix("").parts) for path in programs} - LONG_LIVED


@pytest.mark.slow
def test_a_server_that_has_imported_them_all_can_still_fork() -> None:
    modules = short_programs()
    assert "agent.exec.holder" in modules
    script = f"import os, sys, {', '.join(modules)}; print(len(os.listdir('/proc/self/task')), 'grpc' in sys.modules)"
    assert subprocess.check_output([sys.executable, "-c", script], text=True, timeout=60) == "1 False\n"


async def test_a_helper_of_the_agent_is_forked() -> None:
    words = python("-m", "agent.images.differences", "changes")
    helper = await start_helper(*words, stdin=subprocess.PIPE, start_new_session=True)
    assert "swarm.host.forks.server" in processes.command_line(helper.pid)
    await kill_group(helper)


async def test_the_removal_runs_although_it_is_a_package() -> None:
    assert (await run(python("-m", "agent.removal", "--version"))).text.startswith("swarmd version")
