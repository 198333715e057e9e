"""`swarmctl` and `docker` reach a host through a real OpenSSH. Its server listens nowhere: `ssh` starts it on a pipe."""

import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.lab import SWARMCTL, TestLab
from tests.support.openssh import Login, openssh
from tests.support.programs import DOCKER


@pytest.fixture
def login(lab: TestLab) -> Iterator[Login]:
    with openssh(f"unix://{lab.host('m1').docker_socket}") as made:
        yield made


def test_contexts_lead_through_ssh(lab: TestLab, login: Login) -> None:
    def run(command: Path | str, line: str, typed: str = "") -> str:
        done = subprocess.run(
            [command, *line.split()],
            input=typed,
            env=login.environment,
            capture_output=True,
            text=True,
            timeout=90,
            check=False,
        )
        return done.stdout if done.returncode == 0 else f"failed: {done.stderr}"

    names = [host.name for host in lab.layout.hosts]
    run(SWARMCTL, f"context create shop --host ssh://root@shop{lab.host('m1').run_directory}")
    run(DOCKER, "context create shop --docker host=ssh://root@shop")
    for command in (SWARMCTL, DOCKER):
        assert run(command, "context use shop") == "shop\n"
        assert run(command, "run --rm -i web tr a-z A-Z", typed="far\n") == "FAR\n"
        assert sorted(run(command, "node ls --format {{.Hostname}}").split()) == names
    assert "is a worker" in run(SWARMCTL, f"-H ssh://shop{lab.host('w1').run_directory} node ls")
    assert "nothing answers in /nowhere" in run(SWARMCTL, "-H ssh://shop/nowhere node ls")
    assert "Permission denied" in run(SWARMCTL, "-H ssh://ann@shop/nowhere node ls")
