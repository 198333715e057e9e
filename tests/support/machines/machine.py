"""Debian machines under emulation, for what needs a kernel of its own: cgroup controllers, AppArmor and a real reboot.

They run some ten times slower than the host, so they also show what a small or overloaded machine does.
`SWARM_MACHINES_ACCELERATOR=kvm` makes them quick if this host can run guests. Each writes to a copy-on-write disk of its own.
"""

import contextlib
import os
import shlex
import subprocess
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from orchestrator.servers.installation import layout
from tests import GIT
from tests.support.machines import disks
from tests.support.ports import free_port
from tests.support.servers.host import execute
from tests.support.servers.images import PROJECT
from tests.support.waiting import eventually

ACCELERATOR = os.environ.get("SWARM_MACHINES_ACCELERATOR", "tcg,thread=multi")
CPU = os.environ.get("SWARM_MACHINES_CPU", "max")  # QEMU's model; `qemu64` has no AES and AVX instructions
# Without random addresses, QEMU need not translate a program again at each start.
KERNEL_OPTIONS = "root=/dev/vda rw console=ttyS0 net.ifnames=0 norandmaps"
BOOT_TIMEOUT = 1200.0  # a booting machine competes with the others for the host's CPUs


@dataclass(frozen=True)
class Machine:
    """One machine. `directory` holds the disks, the consoles' output and ssh's settings of all machines."""

    number: int
    directory: Path
    ssh_port: int

    @property
    def name(self) -> str:
        return f"machine{self.number}"

    @property
    def address(self) -> str:
        """Its address on the network that the machines share."""
        return f"192.168.77.{100 + self.number}"

    @property
    def ssh_settings(self) -> str:
        return (
            f"Host {self.name}\n HostName 127.0.0.1\n Port {self.ssh_port}\n User root\n"
            f' IdentityFile "{disks.private_key()}"\n UserKnownHostsFile "{self.directory}/known_hosts"\n'
            " StrictHostKeyChecking accept-new\n LogLevel ERROR\n ConnectTimeout 120\n"
        )

    def start(self, image: Path, *, online: bool, memory: int) -> subprocess.Popen[bytes]:
        """Boots from a new disk upon `image`. Only a machine that is `online` reaches more than the other machines."""
        disk = f"{self.directory}/{self.name}.qcow2"
        execute(["qemu-img", "create", "-q", "-f", "qcow2", "-b", f"{image}/disk.img", "-F", "raw", disk], "qemu-img")
        options = f"{KERNEL_OPTIONS} systemd.hostname={self.name} machine={100 + self.number} "
        return subprocess.Popen(
            [
                "qemu-system-x86_64", "-accel", ACCELERATOR, "-cpu", CPU, "-smp", "2", "-m", str(memory),
                "-display", "none", "-monitor", "none", "-serial", f"file:{self.directory}/{self.name}.log",
                "-kernel", f"{image}/vmlinuz", "-initrd", f"{image}/initrd.img", "-append", options,
                "-drive", f"file={disk},if=virtio,format=qcow2,cache=unsafe",  # it is not kept
                "-netdev", f"user,id=outside,restrict={'off' if online else 'on'},hostfwd=tcp:127.0.0.1:{self.ssh_port}-:22",
                "-device", f"virtio-net-pci,netdev=outside,mac=52:54:00:00:00:0{self.number}",
                "-netdev", f"vde,id=inside,sock={self.directory}/switch",
                "-device", f"virtio-net-pci,netdev=inside,mac=52:54:00:00:01:0{self.number}",
            ],
            stdin=subprocess.DEVNULL,
        )  # fmt: skip

    def wait(self, condition: str = "true") -> None:
        """Until one can log in, and the shell command succeeds there."""

        def holds() -> bool:
            with contextlib.suppress(subprocess.TimeoutExpired):  # a reboot can leave a connection hanging
                self.run(condition, timeout=120)
                return True
            return False

        eventually(holds, timeout=BOOT_TIMEOUT, period=5)

    def run(self, command: str, *, stdin: bytes = b"", timeout: float = 900) -> str:
        """What a shell command prints there, also on standard error. Raises AssertionError if it fails."""
        ssh = [f"{self.directory}/ssh", self.name, f"exec 2>&1; {command}"]
        return execute(ssh, f"{self.name}: {command}", stdin=stdin, timeout=timeout).stdout

    def run_module(self, module: str) -> str:
        """Runs a module of this checkout's `tests` with the installed package. Returns what it prints."""
        self.copy_project("tests")
        return self.run(f"cd project && {layout.CURRENT}/bin/python -m {module}", timeout=3600)

    def copy_project(self, part: str = ".") -> None:
        """The files that git knows, as they are in this checkout, to /root/project."""
        pack = f"{shlex.join(GIT)} ls-files -z {shlex.quote(part)} | tar -c --null --files-from -"
        archive = subprocess.check_output(pack, shell=True, cwd=PROJECT)
        self.run("mkdir -p project && tar -x --no-same-owner -C project", stdin=archive)


@contextlib.contextmanager
def running(
    images: Sequence[Path], directory: Path, *, online: bool = False, memory: int = 3072
) -> Iterator[list[Machine]]:
    """A booted machine for each image, with `memory` MiB. `directory` gets a program `ssh` that knows them by name."""
    machines = [Machine(number + 1, directory, free_port()) for number in range(len(images))]
    (directory / "config").write_text("".join(machine.ssh_settings for machine in machines))
    (directory / "ssh").write_text(f'#!/bin/sh\nexec /usr/bin/ssh -F "{directory}/config" "$@"\n')
    (directory / "ssh").chmod(0o755)
    switch = directory / "switch"
    # The switch ends if its standard input does.
    processes = [subprocess.Popen(["vde_switch", "--sock", switch], stdin=subprocess.PIPE, stdout=subprocess.DEVNULL)]
    try:
        eventually((switch / "ctl").exists)
        for machine, image in zip(machines, images, strict=True):
            processes.append(machine.start(image, online=online, memory=memory))
        for machine in machines:
            machine.wait()
        yield machines
    finally:
        for process in reversed(processes):
            process.terminate()
            process.wait(30)
