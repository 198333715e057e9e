"""Real Debian 12 machines under emulation: systemd, cgroup v2, AppArmor and Debian's own kernel.

The lab's hosts share one kernel and have no init system. These machines show what the lab cannot: the systemd unit, a
reboot, cgroup v2. They run some ten times slower than the host, so they also show what a small or
overloaded machine does. `SWARM_MACHINES_ACCELERATOR=kvm` makes them quick if this host can run guests.

Disk images are kept in `SWARM_MACHINES` (/var/tmp/swarm-machines). Each machine writes to a copy-on-write disk of its own.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import subprocess
import tarfile
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from tests.support.lab import eventually

PROJECT = Path(__file__).resolve().parents[2]
DIRECTORY = Path(os.environ.get("SWARM_MACHINES", "/var/tmp/swarm-machines"))
ACCELERATOR = os.environ.get("SWARM_MACHINES_ACCELERATOR", "tcg,thread=multi")
BOOT_TIMEOUT = 1200.0  # a booting machine competes with the others for the host's CPUs
# What the README asks of a host.
HOST_PACKAGES = "runc conmon buildah netavark nftables conntrack tini rsync python3-venv busybox-static"
SYSTEM_PACKAGES = (
    "linux-image-cloud-amd64,systemd-sysv,udev,dbus,iproute2,ifupdown,isc-dhcp-client,openssh-server,ca-certificates,"
    "curl,procps,netbase,apparmor"
)
NETWORK = """auto lo eth0 eth1
iface lo inet loopback
iface eth0 inet dhcp
iface eth1 inet manual
  up ip link set eth1 up
  up ip address add 192.168.77.$(sed "s/.*machine=//; s/ .*//" /proc/cmdline)/24 dev eth1
"""
SERVICES_DO_NOT_START = "#!/bin/sh\nexit 101\n"


class MachineError(AssertionError):
    """A command failed on a machine. The message holds its output."""


def _run(*command: str | Path, timeout: float = 1800, **options: object) -> str:
    done = subprocess.run(
        [str(word) for word in command], stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True,
        timeout=timeout, check=False, **options,  # type: ignore[call-overload]
    )  # fmt: skip
    if done.returncode != 0:
        raise MachineError(f"{' '.join(map(str, command))}: exit {done.returncode}\n{done.stdout[-3000:]}")
    return str(done.stdout)


# ------------------------------------------------------------------------------------------------------------ disk images


def fresh_image() -> Path:
    """A Debian 12 that has nothing of ours, made once."""
    image = DIRECTORY / "fresh.img"
    if image.exists():
        return image
    DIRECTORY.mkdir(parents=True, exist_ok=True)
    if not (DIRECTORY / "key").exists():
        _run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", DIRECTORY / "key")
    partial = DIRECTORY / "fresh.partial"
    partial.unlink(missing_ok=True)
    _run("truncate", "-s", "16G", partial)
    _run("mkfs.ext4", "-q", "-F", partial)
    with _mounted(partial) as root:
        _run("debootstrap", "--variant=minbase", f"--include={SYSTEM_PACKAGES}", "bookworm", root, _package_source())
        _use_hosts_package_sources(root)
        (root / "etc/network/interfaces").write_text(NETWORK)
        # The machines boot from the copies made below. To regenerate these files, as some packages ask, takes them 20 minutes.
        (root / "etc/initramfs-tools/update-initramfs.conf").write_text("update_initramfs=no\n")
        (root / "etc/hostname").write_text("machine\n")
        (root / "etc/hosts").write_text("127.0.0.1 localhost machine\n")
        (root / "etc/fstab").write_text("/dev/vda / ext4 defaults 0 1\n")
        keys = root / "root/.ssh/authorized_keys"
        keys.parent.mkdir(mode=0o700, exist_ok=True)
        shutil.copy(DIRECTORY / "key.pub", keys)
        for name in ("vmlinuz", "initrd.img"):
            [found] = (root / "boot").glob(f"{name}-*")
            shutil.copy(found, DIRECTORY / name)
    partial.rename(image)
    return image


def host_image() -> Path:
    """The fresh image with this checkout installed as README and docs/operating.md say; rebuilt for each run.

    The installation runs in a chroot, at the host's speed.
    """
    image = DIRECTORY / "host.img"
    _run("cp", "--sparse=always", "--reflink=auto", fresh_image(), image)
    with _mounted(image, "proc", "dev") as root:
        _copy_project(root / "root/project")
        policy = root / "usr/sbin/policy-rc.d"
        policy.write_text(SERVICES_DO_NOT_START)
        policy.chmod(0o755)
        script = (
            f"apt-get update -qq && apt-get install -y -qq --no-install-recommends {HOST_PACKAGES} crun && "
            "python3 -m venv /opt/swarmctl && /opt/swarmctl/bin/pip install -q /root/project"
        )
        environment = {**os.environ, "DEBIAN_FRONTEND": "noninteractive", "PATH": "/usr/sbin:/usr/bin:/sbin:/bin"}
        _run("chroot", root, "sh", "-c", script, env=environment)
        policy.unlink()
        (root / "etc/systemd/system/swarmd.service").write_text(_unit_file())
        wanted = root / "etc/systemd/system/multi-user.target.wants/swarmd.service"
        wanted.symlink_to("/etc/systemd/system/swarmd.service")
        (root / "usr/local/bin/swarmctl").symlink_to("/opt/swarmctl/bin/swarmctl")
    return image


def _unit_file() -> str:
    """The one that docs/operating.md shows."""
    text = (PROJECT / "docs/operating.md").read_text()
    return text.partition("```ini\n")[2].partition("```")[0]


def _package_source() -> str:
    for path in sorted(Path("/etc/apt").rglob("*.sources")):
        for line in path.read_text().splitlines():
            if line.startswith("URIs:"):
                return line.split()[1]
    return "http://deb.debian.org/debian"


def _use_hosts_package_sources(root: Path) -> None:
    """What this host needs to reach package sources (mirrors, certificates, pip's settings), the machines need as well."""
    for path in Path("/etc/apt/sources.list.d").glob("*.sources"):
        (root / "etc/apt/sources.list").write_text("")
        shutil.copy(path, root / "etc/apt/sources.list.d")
    shutil.copy("/etc/ssl/certs/ca-certificates.crt", root / "etc/ssl/certs/ca-certificates.crt")
    if Path("/etc/pip.conf").exists():
        shutil.copy("/etc/pip.conf", root / "etc/pip.conf")


def _copy_project(target: Path) -> None:
    """The files that git knows, as they are in this checkout."""
    names = _run("git", "-C", PROJECT, "ls-files", "-z").split("\0")
    for name in filter(None, names):
        if (PROJECT / name).is_file():
            (target / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(PROJECT / name, target / name)


@contextlib.contextmanager
def _mounted(image: Path, *shared: str) -> Iterator[Path]:
    """The image's root directory, in which the directories `shared` are those of this host."""
    root = DIRECTORY / "mounted"
    root.mkdir(exist_ok=True)
    _run("mount", "-o", "loop", image, root)
    try:
        for name in shared:
            _run("mount", "--bind", f"/{name}", root / name)
        yield root
    finally:
        for name in (*shared, ""):
            subprocess.run(["umount", "-l", str(root / name)], capture_output=True, check=False)


# --------------------------------------------------------------------------------------------------------------- machines


@dataclass(frozen=True)
class Machine:
    """One machine, 1 to 9. The machines share a network, on which this one has `address`."""

    number: int

    @property
    def address(self) -> str:
        return f"192.168.77.{100 + self.number}"

    @property
    def disk(self) -> Path:
        return DIRECTORY / f"disk{self.number}.qcow2"

    def start(self, image: Path, memory_mib: int = 3072) -> subprocess.Popen[bytes]:
        """Boots from a new disk upon `image`."""
        self.disk.unlink(missing_ok=True)
        _run("qemu-img", "create", "-q", "-f", "qcow2", "-b", image, "-F", "raw", self.disk)
        return subprocess.Popen(
            [
                "qemu-system-x86_64", "-accel", ACCELERATOR, "-cpu", "max", "-smp", "2", "-m", str(memory_mib),
                "-display", "none", "-monitor", "none", "-serial", f"file:{DIRECTORY}/console{self.number}.log",
                "-kernel", f"{DIRECTORY}/vmlinuz", "-initrd", f"{DIRECTORY}/initrd.img",
                "-append", self._kernel_options,
                "-drive", f"file={self.disk},if=virtio,format=qcow2,cache=unsafe",  # it is not kept
                "-netdev", f"user,id=outside,hostfwd=tcp:127.0.0.1:{self._ssh_port}-:22",
                "-device", f"virtio-net-pci,netdev=outside,mac=52:54:00:00:00:0{self.number}",
                "-netdev", f"vde,id=inside,sock={DIRECTORY}/switch",
                "-device", f"virtio-net-pci,netdev=inside,mac=52:54:00:00:01:0{self.number}",
            ],
            stdin=subprocess.DEVNULL,
        )  # fmt: skip

    @property
    def _kernel_options(self) -> str:
        # /etc/network/interfaces reads the address from `machine=`.
        name = f"systemd.hostname=machine{self.number}"
        return f"root=/dev/vda rw console=ttyS0 net.ifnames=0 {name} machine={100 + self.number} "

    @property
    def _ssh_port(self) -> int:
        return 22220 + self.number

    def wait(self) -> None:
        """Until one can log in."""
        end = time.monotonic() + BOOT_TIMEOUT
        while True:
            try:
                self.run("true", timeout=60)
                return
            except (MachineError, subprocess.TimeoutExpired):
                if time.monotonic() > end:
                    raise
                time.sleep(2)

    def run(self, command: str, *, timeout: float = 600) -> str:
        """What a shell command prints there. Raises MachineError if it fails."""
        return _run(
            "ssh", "-i", DIRECTORY / "key", "-p", str(self._ssh_port),
            "-o", "StrictHostKeyChecking=no", "-o", "UserKnownHostsFile=/dev/null", "-o", "LogLevel=ERROR",
            "-o", "ConnectTimeout=50", "root@127.0.0.1", command, timeout=timeout, stdin=subprocess.DEVNULL,
        )  # fmt: skip

    def copy_project(self) -> None:
        """This checkout, to /root/project."""
        archive = DIRECTORY / f"project{self.number}.tar"
        with tarfile.open(archive, "w") as tar:
            for name in filter(None, _run("git", "-C", PROJECT, "ls-files", "-z").split("\0")):
                if (PROJECT / name).exists():
                    tar.add(PROJECT / name, f"project/{name}")
        _run(
            "scp", "-q", "-i", DIRECTORY / "key", "-P", str(self._ssh_port), "-o", "StrictHostKeyChecking=no",
            "-o", "UserKnownHostsFile=/dev/null", archive, "root@127.0.0.1:/root/project.tar",
        )  # fmt: skip
        self.run("tar -xf project.tar")


@contextlib.contextmanager
def running(count: int, image: Path) -> Iterator[list[Machine]]:
    """Machines 1 to `count`, booted; their network and processes end with the block."""
    machines = [Machine(number + 1) for number in range(count)]
    switch = DIRECTORY / "switch"
    shutil.rmtree(switch, ignore_errors=True)
    # The switch ends if its standard input does.
    processes = [subprocess.Popen(["vde_switch", "--sock", switch], stdin=subprocess.PIPE, stdout=subprocess.DEVNULL)]
    try:
        eventually((switch / "ctl").exists)
        processes += [machine.start(image) for machine in machines]
        for machine in machines:
            machine.wait()
        yield machines
    finally:
        for process in reversed(processes):
            process.terminate()
            process.wait(30)
