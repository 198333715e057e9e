"""One machine of a site: its disk, its power switch, and commands on it."""

import io
import os
import shlex
import signal
import subprocess
import tarfile
import tempfile
from pathlib import Path

from tests.support.servers import images
from tests.support.waiting import eventually

DISK = images.CACHE / "site"  # the mount point of a site's disk, in the site's own mount namespace
BOOT_TIMEOUT = 300.0
# The capabilities with which a server could change the kernel that it shares with this machine.
DROPPED = "-sys_time,-sys_module,-sys_rawio,-syslog,-audit_control,-audit_read,-audit_write"
PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin"
# Units that need a kernel or hardware of their own, or that would start at random times.
MASKED = (
    "systemd-udevd.service systemd-binfmt.service proc-sys-fs-binfmt_misc.automount systemd-modules-load.service "
    "systemd-sysctl.service systemd-random-seed.service systemd-pstore.service systemd-remount-fs.service getty.target "
    "console-getty.service systemd-journald-audit.socket apt-daily.timer apt-daily-upgrade.timer fstrim.timer "
    "e2scrub_all.timer e2scrub_reap.service dpkg-db-backup.timer sys-kernel-debug.mount sys-kernel-tracing.mount "
    "sys-kernel-config.mount dev-hugepages.mount sys-fs-fuse-connections.mount apparmor.service"
)

# /var is a plain directory, because containers put overlays there, which cannot lie on another overlay.
MAKE_DISK = f"""
mkdir -p "$1/upper" "$1/work" "$1/root" && cd "$1"
mount -t overlay -o "lowerdir=$2,upperdir=upper,workdir=work" overlay root
cp -a root/var var
mount --bind var root/var
chroot root sh -ec '
    for unit in {MASKED}; do ln -sf /dev/null /etc/systemd/system/$unit; done
    echo $1 >/etc/hostname
    echo $2 >/etc/machine-id
    [ -L /etc/resolv.conf ] || : >/etc/resolv.conf
    rm /etc/ssh/ssh_host_*
    touch /etc/.updated /var/.updated
    # The crun of Debian 12 needs CAP_SYS_RESOURCE, which this machine may lack. So Debian 12 tests runc, and 13 crun.
    if grep -q bookworm /etc/os-release; then
        rm -f /usr/bin/crun
        echo path-exclude=/usr/bin/crun >/etc/dpkg/dpkg.cfg.d/no-crun
    fi
    echo Defaults !log_allowed >/etc/sudoers.d/quiet  # sudo would warn that it cannot write to the audit log
' sh "$3" "$(tr -d - </proc/sys/kernel/random/uuid)"
ssh-keygen -q -t ed25519 -N '' -f root/etc/ssh/ssh_host_ed25519_key
"""

Done = subprocess.CompletedProcess[str]


def execute(command: list[str], what: str, *, check=True, stdin: str | bytes = b"", timeout: float = 120) -> Done:
    """Runs a command of this machine. Raises AssertionError with its output if it fails."""
    given = stdin.encode() if isinstance(stdin, str) else stdin
    done = subprocess.run(command, input=given, capture_output=True, timeout=timeout, check=False)
    out, err = done.stdout.decode(errors="replace"), done.stderr.decode(errors="replace")
    assert not check or done.returncode == 0, f"{what}: exit {done.returncode}\n{out[-4000:]}{err[-4000:]}"
    return subprocess.CompletedProcess(what, done.returncode, out, err)


def descendant(pid: int, generations: int) -> int:
    """The child of a process, or the child of that child, and so on. Each of them must have only one."""
    for _ in range(generations):
        children = Path(f"/proc/{pid}/task/{pid}/children").read_text().split()
        assert len(children) == 1
        pid = int(children[0])
    return pid


class Host:
    """A server or the laptop. `in_site` is the start of a command that runs in the site's namespaces."""

    def __init__(self, name: str, number: int, suite: str, in_site: list[str], cgroup: Path, *, user="root") -> None:
        self.name = name
        self.address = f"192.168.77.{number}"
        self.suite = suite
        self._mac = f"52:54:00:00:00:{number:02x}"
        self._in_site = in_site
        self.cgroup = cgroup / name
        self._user = user
        self._root = DISK / name / "root"
        self._power: subprocess.Popen[bytes] | None = None
        self.systemd = 0  # its process id on this machine

    def __repr__(self) -> str:
        return f"<{self.name} ({self.suite})>"

    def make_disk(self, image: list[Path]) -> None:
        arguments = [str(self._root.parent), ":".join(map(str, image)), self.name]
        execute([*self._in_site, "sh", "-ec", MAKE_DISK, "sh", *arguments], f"making the disk of {self.name}")

    @property
    def running(self) -> bool:
        return self._power is not None and self._power.poll() is None

    def boot(self) -> None:
        """Switches it on, and waits until systemd has started all units."""
        assert not self.running, f"{self.name} is running"
        script = Path(__file__).with_name("boot.sh")
        arguments = [script, self._root, self.name, self.address, self._mac, self.cgroup]
        with tempfile.TemporaryFile() as log:
            power = self._power = subprocess.Popen(
                [*self._in_site, "env", "-i", f"PATH={PATH}", f"DROPPED={DROPPED}", "sh", *arguments],
                stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True,
            )  # fmt: skip

            def listens() -> bool:
                return power.poll() is not None or ((self.cgroup / "init.scope").exists() and self._find_systemd())

            eventually(listens, timeout=BOOT_TIMEOUT, period=0.1)
            log.seek(0)
            assert self.running, f"{self.name} did not boot: {log.read().decode()}"
        self.run("systemctl is-system-running --wait", check=False, timeout=BOOT_TIMEOUT, user="root")

    def _find_systemd(self) -> bool:
        assert self._power
        try:
            self.systemd = descendant(self._power.pid, 2)
        except FileNotFoundError:
            return False
        process = Path(f"/proc/{self.systemd}")
        return (process / "comm").read_text() == "systemd\n" and (process / "root/run/systemd/private").exists()

    def poweroff(self) -> None:
        """Shuts it down, and waits until it is off."""
        self._shut_down("poweroff")

    def reboot(self) -> None:
        self._shut_down("reboot")
        self.boot()

    def _shut_down(self, verb: str) -> None:
        self.run(f"systemctl {verb}", check=False, user="root")  # the shutdown may kill the command
        self.wait_off()

    def kill(self) -> None:
        """Cuts the power. Unlike on hardware, writes that were not synced survive."""
        if self.running:
            os.kill(self.systemd, signal.SIGKILL)
        self.wait_off()

    def wait_off(self) -> None:
        if self._power:
            self._power.wait(BOOT_TIMEOUT)

    def command(self, script: str, user: str = "") -> list[str]:
        """The command of this machine that runs a shell script there, in the user's home directory."""
        assert self.running, f"{self.name} is off"
        user = user or self._user
        home = "/root" if user == "root" else f"/home/{user}"
        return [
            "nsenter", f"--target={self.systemd}", "--all",
            "env", "-i", f"PATH={PATH}", f"HOME={home}", f"USER={user}", "LANG=C.UTF-8", "COLUMNS=250", images.MIRROR,
            "sh", "-c", 'echo 0 >/sys/fs/cgroup/init.scope/cgroup.procs && cd && exec "$@"', "sh",
            "setpriv", f"--bounding-set={DROPPED}", f"--reuid={user}", f"--regid={user}", "--init-groups",
            "sh", "-ec", script,
        ]  # fmt: skip

    def run(self, script: str, *, check=True, stdin: str | bytes = b"", timeout: float = 120, user: str = "") -> Done:
        """Runs a script with `sh -e`: as root on a server, as ann on the laptop. Raises AssertionError if it fails."""
        return execute(self.command(script, user), f"{self.name}: {script}", check=check, stdin=stdin, timeout=timeout)

    def swarmctl(self, *words: object, **options) -> Done:
        return self.run(shlex.join(["swarmctl", *map(str, words)]), **options)

    def put(self, path: str, content: str | bytes | Path, mode: int = 0o644, user: str = "") -> None:
        """Writes a file, or copies a file or directory of this machine. It makes missing parent directories."""
        there = shlex.quote(path)
        if isinstance(content, Path) and content.is_dir():
            archive = io.BytesIO()
            with tarfile.open(fileobj=archive, mode="w", format=tarfile.GNU_FORMAT) as tar:
                tar.add(content, ".")
            self.run(f"mkdir -p {there}; tar -x --no-same-owner -C {there}", stdin=archive.getvalue(), user=user)
        else:
            data = content.read_bytes() if isinstance(content, Path) else content
            self.run(f'mkdir -p "$(dirname {there})"; cat >{there}; chmod {mode:o} {there}', stdin=data, user=user)

    def install(self, *packages: str) -> None:
        """Installs packages of the image's repository, or files that lie on the host."""
        install = "DEBIAN_FRONTEND=noninteractive apt-get -qq install --no-install-recommends"
        self.run(f"{install} {shlex.join(packages)}", timeout=900, user="root")

    def daemon_log(self) -> str:
        """All that swarmd and its processes have logged."""
        return self.journal("all", "--unit=swarmd", "--unit=swarmd-shutdown", "--output=short-iso-precise")

    def journal(self, lines: int | str = 60, *options: str) -> str:
        """The journal's last lines, also while the host is off."""
        read = ["chroot", str(self._root), "journalctl", "--directory=/var/log/journal", f"--lines={lines}", *options]
        script = f"mount -t proc proc {self._root}/proc && {shlex.join(read)}"
        done = execute([*self._in_site, "unshare", "--mount", "sh", "-c", script], "journalctl", check=False)
        return done.stdout + done.stderr
