"""The hosts of another product: network namespaces on one bridge. They have no link to this machine, and no default route."""

import contextlib
import os
import signal
import subprocess
from dataclasses import dataclass


@dataclass(frozen=True)
class Switch:
    """Hosts are numbered from 1. `prefix` must be unique on this machine."""

    prefix: str
    count: int

    @property
    def hosts(self) -> range:
        return range(1, self.count + 1)

    def namespace(self, host: int) -> str:
        return f"{self.prefix}{host}"

    def address(self, host: int) -> str:
        return f"198.51.100.{host}"

    def inside(self, host: int) -> tuple[str, ...]:
        """The start of a command that runs there."""
        return "nsenter", f"--net=/run/netns/{self.namespace(host)}"

    def up(self) -> None:
        switch = f"{self.prefix}sw"
        _ip(f"netns add {switch}")
        _ip(f"-n {switch} link add br0 up type bridge")
        for host in self.hosts:
            namespace = self.namespace(host)
            _ip(f"netns add {namespace}")
            _ip(f"-n {switch} link add port{host} type veth peer name eth0 netns {namespace}")
            _ip(f"-n {switch} link set port{host} master br0 up")
            _ip(f"-n {namespace} addr add {self.address(host)}/24 dev eth0")
            _ip(f"-n {namespace} link set eth0 up")
            _ip(f"-n {namespace} link set lo up")

    def link(self, host: int, *, up: bool) -> None:
        _ip(f"-n {self.prefix}sw link set port{host} {'up' if up else 'down'}")

    def processes(self, host: int) -> list[int]:
        return [int(pid) for pid in _ip(f"netns pids {self.namespace(host)}", check=False).split()]

    def down(self) -> None:
        """Also kills the hosts' processes."""
        for host in self.hosts:
            for pid in self.processes(host):
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)
            _ip(f"netns del {self.namespace(host)}", check=False)
        _ip(f"netns del {self.prefix}sw", check=False)


def _ip(line: str, *, check: bool = True) -> str:
    done = subprocess.run(["ip", *line.split()], capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode == 0 or not check, f"ip {line}: {done.stderr}"
    return done.stdout
