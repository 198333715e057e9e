"""Services in a lab that write rows to a volume, and what the swarm says about that volume."""

from tests.support.lab import TestLab
from tests.support.waiting import eventually


def copies_on(lab: TestLab, name: str) -> set[str]:
    """The hosts that have a complete copy."""
    place = f"volumes/.copies/{name}/complete/content/log"
    return {host.name for host in lab.layout.hosts if (host.state_directory / place).exists()}


def start(lab: TestLab, name: str, host: str) -> None:
    """Starts a service with a volume of the same name on the host. Nothing keeps it there."""
    settings = "--quiet", "--update-monitor", "0s", "--stop-signal", "KILL"
    mount, there = f"type=volume,source={name},target=/data", f"node.hostname=={host}"
    lab.swarmctl("service", "create", *settings, "--name", name, "--mount", mount, "--constraint", there, "web")
    lab.swarmctl("service", "update", "--quiet", "--constraint-rm", there, name)


def write(lab: TestLab, name: str, row: str) -> None:
    lab.swarmctl("exec", name, "sh", "-c", f"echo {row} >> /data/rows")


def rows(lab: TestLab, name: str) -> list[str]:
    eventually(lambda: lab.run("exec", name, "true").returncode == 0, timeout=60)
    return lab.swarmctl("exec", name, "cat", "/data/rows").split()


def problem(lab: TestLab, text: str) -> str:
    """Waits until `status` reports a problem with this text, and returns all that it says."""

    def reported() -> str:
        done = lab.run("status")
        said = " ".join(done.stdout.split())
        assert done.returncode == 1 and text in said, said
        return said

    return eventually(reported, timeout=60)
