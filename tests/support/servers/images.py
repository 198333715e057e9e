"""The root filesystems of test servers, built once from Debian's packages and kept in the user's cache directory.

An image is a list of overlay layers, the topmost first. A layer's name holds a hash of its recipe, so checkouts with
different recipes share the cache safely.
"""

import contextlib
import fcntl
import functools
import hashlib
import os
import shutil
import subprocess
import sys
import time
from dataclasses import dataclass
from pathlib import Path

from orchestrator.servers import package
from orchestrator.servers.package import interpreter
from orchestrator.servers.package.wheels import SOURCE_ONLY, fetch, pins
from tests.support import locks
from tests.support.releases import RELEASES

PROJECT = Path(__file__).parents[3]
CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "swarmctl-tests" / "servers"
NOTHING = Path(os.devnull)
PYTHONS = {"bookworm": "3.11", "trixie": "3.13"}  # the systems' own, on which earlier releases run
MIRROR = f"{interpreter.MIRROR_VARIABLE}=file:///srv"  # makes `wheels()` stand in for conda-forge
ISOLATED = ("setpriv", "--pdeathsig=KILL", "unshare", "--mount", "--pid", "--kill-child", "--mount-proc")
BUILD_TIMEOUT = 1800
INSTALLED_LIFETIME = 3 * 3600  # seconds after the last use

# What a provider's image has.
SYSTEM = "systemd-sysv dbus openssh-server sudo ufw iproute2 procps curl ca-certificates netbase"
DEPENDENCIES = (
    "crun runc conmon buildah netavark nftables conntrack tini rsync restic git openssh-client python3-venv"
    " haproxy keepalived wireguard-go busybox-static"
)
OPTIONAL = "firewalld docker.io"

# The package index of a server is a directory, because servers have no route to a mirror.
BARE = r"""
mmdebstrap --quiet --mode=root --variant=apt --include="$SYSTEM" --skip=cleanup/apt \
    --aptopt='Acquire::Retries "3"' --aptopt='Acquire::Languages "none"' --dpkgopt=force-unsafe-io \
    --dpkgopt='path-exclude=/usr/share/locale/*' \
    --customize-hook="chroot \$1 apt-get -qq clean" \
    --customize-hook="chroot \$1 apt-get -qq install --download-only --no-install-recommends $MORE" \
    $SUITE . "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] http://deb.debian.org/debian $SUITE main"
mkdir -p srv/packages srv/wheels
mv var/cache/apt/archives/*.deb srv/packages
(cd srv/packages && for name in *%3a*; do mv "$name" "${name%%%3a*}${name#*%3a}"; done && apt-ftparchive packages . >Packages)
rm -rf var/lib/apt/lists/* var/cache/apt/*.bin etc/apt/sources.list.d/* etc/apt/apt.conf.d/00mmdebstrap
echo 'deb [trusted=yes] file:/srv/packages ./' >etc/apt/sources.list
printf '[global]\nno-index = true\nfind-links = /srv/wheels\ndisable-pip-version-check = true\n' >etc/pip.conf
chroot . apt-get -qq update
chroot . useradd --create-home --shell /bin/bash --groups sudo ann
echo 'ann ALL=(ALL) NOPASSWD: ALL' >etc/sudoers.d/ann
"""

# Runs the script $2 in the image $1, and leaves what it changed in the working directory.
ON_TOP = r"""
mkdir ../work ../root
mount -t overlay -o "lowerdir=$1,upperdir=$PWD,workdir=$PWD/../work" overlay ../root
mount -t proc proc ../root/proc
mount --rbind /dev ../root/dev
printf '#!/bin/sh\nexit 101\n' >../root/usr/sbin/policy-rc.d
chmod +x ../root/usr/sbin/policy-rc.d
env -i PATH=/usr/sbin:/usr/bin DEBIAN_FRONTEND=noninteractive chroot ../root sh -ec "$2"
rm ../root/usr/sbin/policy-rc.d
"""

# $1 lists the source archives, and the other arguments are directories of wheels.
WHEELS = r"""
echo "$1" >../sources
shift
"$PYTHON" -m pip download -qq --no-deps --no-build-isolation --no-binary :all: --dest srv/wheels -r ../sources
for directory in "$@"; do cp "$directory"/*.whl srv/wheels; done
"""

LAPTOP = """
apt-get -qq install --no-install-recommends busybox-static git
env {mirror} python3 -I /srv/interpreter/interpreter.py /opt/python
/opt/python/bin/python -m compileall -qq /opt/python/lib
/opt/python/bin/python -m venv /opt/client
/opt/client/bin/pip install -q {wanted}
"""
# $1 is the platform, $2 only names the recipe, and the other arguments are the archives.
CONDA = r"""
mkdir -p "srv/conda-forge/$1" srv/interpreter
cp "$PROJECT"/orchestrator/servers/package/interpreter.py "$PROJECT"/orchestrator/servers/package/python.lock srv/interpreter
directory=srv/conda-forge/$1
shift 2
install -m 644 "$@" "$directory"
"""

UNPACK_RELEASE = """
import sys
from pathlib import Path
from tests.support.releases import source
source(int(sys.argv[1]), Path("srv/release"))
"""
INSTALL_RELEASE = r"""
cd /srv/release
python3 -m venv /opt/swarmctl
/opt/swarmctl/bin/pip install -q .
ln -s /opt/swarmctl/bin/swarmctl /usr/local/bin/
cat >/etc/systemd/system/swarmd.service <<END
[Unit]
After=network-online.target
Wants=network-online.target
StartLimitIntervalSec=0

[Service]
ExecStart=/opt/swarmctl/bin/swarmd
Restart=always
RestartSec=1
KillMode=process
OOMPolicy=continue
Delegate=yes
TasksMax=infinity
LimitNOFILE=1048576

[Install]
WantedBy=multi-user.target
END
systemctl enable swarmd
"""


@dataclass(frozen=True)
class _SystemTarget(package.PackageTarget):
    """A server on which an earlier release runs."""

    python: str


def bare(suite: str) -> list[Path]:
    """A server as a provider delivers it. apt can install our dependencies, firewalld and Docker."""
    script = f"SUITE={suite} SYSTEM='{SYSTEM}' MORE='{DEPENDENCIES} {OPTIONAL}'\n{BARE}"
    return [layer(f"{suite}-bare", script)]


def without_python(suite: str) -> list[Path]:
    """A bare server that has no Python at all, and so no ufw."""
    script = f"SUITE={suite} SYSTEM='{SYSTEM.replace(' ufw', '')}' MORE='{DEPENDENCIES}'\n{BARE}"
    return [layer(f"{suite}-without-python", script)]


def prepared(suite: str) -> list[Path]:
    """A server that already has the programs on which our package depends."""
    script = f"apt-get -qq install --no-install-recommends {DEPENDENCIES}; systemctl disable haproxy"
    return on_top(f"{suite}-prepared", bare(suite), script)


def installed(suite: str) -> list[Path]:
    """A server with the package of this checkout."""
    return with_package(suite, prepared(suite))


def with_package(suite: str, image: list[Path]) -> list[Path]:
    for old in CACHE.glob("*-installed-????????????"):  # each change of the code makes a new one
        with contextlib.suppress(FileNotFoundError):
            if old.stat().st_mtime < time.time() - INSTALLED_LIFETIME:
                shutil.rmtree(old.rename(old.with_suffix(".partial")))
    file = package_file()
    script = f"cat >/tmp/{file.name}; dpkg --install /tmp/{file.name}; rm /tmp/{file.name}"
    return on_top(f"{suite}-installed", image, script, stdin=file)


def package_file() -> Path:
    """The package of this checkout, for this machine's processor."""
    return package.build(target())


def target() -> package.PackageTarget:
    return package.PackageTarget(subprocess.check_output(["dpkg", "--print-architecture"], text=True).strip())


def released(suite: str) -> list[Path]:
    """A server with the last release, installed with pip and started by a hand-written unit."""
    source = layer("release", 'PYTHONPATH="$PROJECT" "$PYTHON" -c "$1" "$2"', UNPACK_RELEASE, str(max(RELEASES)))
    its_wheels = _wheels(locks.RELEASED, _SystemTarget(target().architecture, PYTHONS[suite]))
    return on_top(f"{suite}-released", [source, its_wheels, *prepared(suite)], INSTALL_RELEASE)


def laptop() -> list[Path]:
    """Debian 12 with the locked Python, and the client's dependencies in the virtual environment /opt/client."""
    wanted = " ".join(f"{pin.name}=={pin.version}" for pin in pins(locks.RUNTIME, target()))
    return on_top("laptop", wheels() + bare("bookworm"), LAPTOP.format(mirror=MIRROR, wanted=wanted))


def wheels() -> list[Path]:
    """Layers with the locked files: /srv/wheels stands in for PyPI, and /srv/conda-forge for that channel."""
    return [_wheels(locks.RUNTIME.parent, target()), _conda_forge()]


@functools.cache
def _wheels(directory: Path, target: package.PackageTarget) -> Path:
    """A layer with the files of the two locks in this directory."""
    runtime = pins(directory / "runtime.lock", target)
    builders = [pin for pin in pins(directory / "build.lock", target) if pin not in runtime]
    sources = "\n".join(str(pin) for pin in runtime if pin.name in SOURCE_ONLY)
    return layer("wheels", WHEELS, sources, str(fetch(runtime, target)), str(fetch(builders, target)))


@functools.cache
def _conda_forge() -> Path:
    machine = target().machine
    archives = [str(interpreter.fetch(each)) for each in interpreter.archives(machine)]
    recipe = hashlib.sha256(Path(interpreter.__file__).read_bytes()).hexdigest()
    return layer("conda-forge", CONDA, interpreter.PLATFORMS[machine], recipe, *archives)


def on_top(name: str, image: list[Path], script: str, stdin: Path = NOTHING) -> list[Path]:
    """The image with one more layer: the changes that the shell script makes in it."""
    return [layer(name, ON_TOP, ":".join(map(str, image)), script, stdin=stdin), *image]


def layer(name: str, script: str, *arguments: str, stdin: Path = NOTHING) -> Path:
    """The directory that the shell script fills. It runs once, in namespaces of its own, while other callers wait."""
    CACHE.mkdir(parents=True, exist_ok=True)
    path = CACHE / f"{name}-{hashlib.sha256(repr((script, arguments)).encode()).hexdigest()[:12]}"
    with path.with_suffix(".lock").open("w") as lock, stdin.open("rb") as given:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not path.exists():
            scratch = path.with_suffix(".partial")
            shutil.rmtree(scratch, ignore_errors=True)  # of a build that was killed
            (scratch / "layer").mkdir(parents=True)
            done = subprocess.run(
                [*ISOLATED, "sh", "-ec", script, "sh", *arguments],
                cwd=scratch / "layer", env={**os.environ, "PYTHON": sys.executable, "PROJECT": str(PROJECT)},
                umask=0o022, pass_fds=[lock.fileno()],
                stdin=given, capture_output=True, text=True, timeout=BUILD_TIMEOUT, check=False,
            )  # fmt: skip
            assert done.returncode == 0, f"{path} cannot be built:\n{done.stdout[-3000:]}{done.stderr[-3000:]}"
            (scratch / "layer").chmod(0o755)
            (scratch / "layer").rename(path)
            shutil.rmtree(scratch)
        os.utime(path)
    return path
