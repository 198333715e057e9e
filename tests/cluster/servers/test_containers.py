"""Containers on cgroup v2, with the OCI runtime of each Debian release."""

import errno

from tests.support.servers import Host, Site

HOST_PYTHON = "-v", "/usr:/usr:ro", "-v", "/usr/lib:/lib:ro", "-v", "/usr/lib64:/lib64:ro", "web", "/usr/bin/python3"
UNKNOWN_CALL = "import ctypes; ctypes.CDLL(None, use_errno=True).syscall(999); print(ctypes.get_errno())"


def test_errors_and_pauses_are_the_same_with_each_runtime(swarm: Site) -> None:
    def check(host: Host) -> None:
        assert host.swarmctl("run", "--rm", "web", "/missing", check=False).returncode == 127
        assert host.swarmctl("run", "--rm", "web", "/etc/hosts", check=False).returncode == 126
        assert host.swarmctl("run", "--rm", *HOST_PYTHON, "-c", UNKNOWN_CALL).stdout.split() == [str(errno.ENOSYS)]
        if "memory" not in host.run("cat /sys/fs/cgroup/cgroup.controllers").stdout:
            refused = host.swarmctl("run", "--rm", "--memory", "32m", "web", "true", check=False)
            assert "cannot enforce a memory limit" in refused.stderr

        writer = "while :; do dd if=/dev/zero of=/tmp/f bs=20M count=1; done"
        id_ = host.swarmctl("run", "-d", "web", "sh", "-c", writer).stdout.strip()
        assert host.swarmctl("exec", id_, "/missing", check=False).returncode == 127
        assert (
            "frozen 1" in host.run(f"swarmctl pause {id_}; cat /sys/fs/cgroup/swarm/engine/{id_}/cgroup.events").stdout
        )

    swarm.each(check, swarm.hosts[:2])


IN_SANDBOX = """
import asyncio, shutil
from orchestrator.features.delivery.sources import container, sandbox
for runtime in filter(shutil.which, container.RUNTIMES):
    container.RUNTIMES, box = [runtime], sandbox.Sandbox("git.test", 443, [])
    assert asyncio.run(box.run("json.tool", {"runtime": runtime}, {}, 100)) == 0, box.output
    print(box.output.decode())
"""


def test_the_sandbox_of_a_source_starts_with_each_runtime(swarm: Site) -> None:
    for host, runtime in zip(swarm.hosts, ("runc", "crun"), strict=False):  # the servers with Debian 12 have no crun
        printed = host.run("/usr/lib/swarmctl/current/bin/python -", stdin=IN_SANDBOX).stdout
        assert f'"{runtime}"' in printed
        assert "sandbox" not in host.run("ls /sys/fs/cgroup").stdout
