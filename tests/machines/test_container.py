"""The README's two commands in a privileged container of Docker, on cgroup v2.

The container has a cgroup namespace of its own and no init system, and its /var/lib is on Docker's overlay.
"""

import shlex
from collections.abc import Iterator
from dataclasses import dataclass

import pytest

from tests.support.machines import disks, machine
from tests.support.machines.machine import Machine

# /usr and the clone are mounts, because an emulated Docker would need many minutes to import them.
START = """
set -e
systemctl start docker
tar -c -C /srv/container --exclude=./usr --exclude=./root/project . | docker import - debian
docker run --detach --name box --privileged --volume /srv/container/usr:/usr \
    --volume /srv/container/root/project:/root/project --workdir /root/project debian sleep infinity
"""
SWARMCTL = ".venv/bin/swarmctl"
HOUR = 3600


@dataclass(frozen=True)
class Container:
    host: Machine

    def run(self, command: str) -> str:
        return self.host.run(f"docker exec box sh -ec {shlex.quote(command)}", timeout=HOUR)


@pytest.fixture(scope="module")
def host(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Machine]:
    with machine.running([disks.for_container()], tmp_path_factory.mktemp("container"), memory=4096) as [host]:
        host.run("ln -s /srv/container/root/project project")
        host.copy_project()
        yield host


@pytest.fixture
def container(host: Machine) -> Iterator[Container]:
    """A new container, whose processes are all in its root cgroup."""
    host.run(START)
    container = Container(host)
    assert container.run("cat /proc/1/cgroup; stat --file-system --format=%T /var/lib").split() == ["0::/", "overlayfs"]
    yield container
    host.run("docker rm --force box")


def test_the_quickstart_succeeds_and_memory_limits_hold(container: Container) -> None:
    said = container.run("./dev quickstart")
    assert said.count("was answered by") == 3, said
    container.run(f"{SWARMCTL} service create --name limited --limit-memory 64M web")
    container.run(f"{SWARMCTL} lab add --memory 512M w3")
    limits = container.run("find /sys/fs/cgroup -name memory.max -exec cat {} +").split()
    assert str(64 << 20) in limits and str(512 << 20) in limits
    assert set(container.run("find /sys/fs/cgroup -name cgroup.type -exec cat {} +").splitlines()) == {"domain"}
    container.run(f"{SWARMCTL} lab down")
    assert container.run("find /sys/fs/cgroup -mindepth 1 -type d").split() == ["/sys/fs/cgroup/init"]


def test_the_quick_tests_that_need_root_pass(container: Container) -> None:
    """The others would take hours under emulation. `test_first_commands` runs them on fresh systems."""
    options = "-m root --disable-warnings"  # an error shows only the end of the output, which must have the traceback
    print(container.run(f"SWARM_TEST_WORKERS=1 ./dev test --quick {options} tests/integration tests/unit/agent"))
