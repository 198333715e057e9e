"""What an administrator does to hosts."""

import subprocess
from pathlib import Path

from orchestrator.lab.layout import CGROUP_ROOT
from orchestrator.lab.monitoring import IMPORT_FLAGS, image_archive
from tests.soak import faults
from tests.soak.limits import CONVERGENCE
from tests.soak.plan import HOSTS, STEADY, Fault, Kind
from tests.support.lab import TestLab, isolate

BUSY_DAEMONS = 3  # of a host: the agent, the manager and wireguard-go


def seal(lab: TestLab) -> None:
    """Nothing leaves the lab, also while a host that has just booted has its default route."""
    rule = f'add rule ip {lab.layout.firewall_table} leaving iifname "{lab.layout.uplink}" reject'
    subprocess.run(["nft", rule], check=True, timeout=60)
    isolate(lab, *(host.name for host in lab.layout.hosts))


def share_processors(lab: TestLab) -> None:
    """On a server, the containers weigh as much as all daemons together, because systemd keeps these in one cgroup.

    In the root cgroup, each daemon would weigh as much as the containers of all hosts, and starve the database."""
    if ":cpu:/\n" in Path("/proc/self/cgroup").read_text():
        shares = 1024 * BUSY_DAEMONS * len(lab.layout.hosts)
        Path(f"/sys/fs/cgroup/cpu{CGROUP_ROOT}/cpu.shares").write_text(str(shares))


def enable_monitoring(lab: TestLab, directory: Path) -> None:
    lab.swarmctl("image", "import", *IMPORT_FLAGS, str(image_archive(directory)), "prometheus", timeout=CONVERGENCE)
    lab.swarmctl("monitoring", "enable", "--quiet", "--image=prometheus", timeout=CONVERGENCE)


class Maintenance:
    def __init__(self, lab: TestLab) -> None:
        self._lab = lab
        self._number = len(HOSTS)
        self.successors = {host: host for host in HOSTS}  # the host that now stands for each one of the plan

    def reboot(self, host: str) -> None:
        """A lab has no systemd that would announce the shutdown, so a drain comes first."""
        self._drain(host)
        faults.inject(self._lab, [Fault(Kind.OFF, host)])
        faults.heal(self._lab, [Fault(Kind.OFF, host)])
        self._lab.wait_ready(timeout=CONVERGENCE)
        self._run("node", "update", "--availability=active", host)

    def replace(self, host: str) -> None:
        self._run("node", "replace", "--yes", host, self.add_successor(host))
        self._lab.remove(host)

    def add_successor(self, host: str) -> str:
        """While the lab still has the old host, or a new manager could join with the address of a voter."""
        self._number += 1
        new = f"{host[0]}{self._number}"
        self._lab.add(new)
        isolate(self._lab, new)
        self.successors = {first: new if last == host else last for first, last in self.successors.items()}
        return new

    def _drain(self, host: str) -> None:
        self._run("node", "drain", host)
        assert "Running" not in self._run("node", "ps", "--format={{.CurrentState}}", host)

    def _run(self, *arguments: str) -> str:
        return self._lab.swarmctl(*arguments, node=STEADY, timeout=CONVERGENCE)
