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
from pathlib import Path

from orchestrator.servers import package
from orchestrator.servers.package.wheels import SOURCE_ONLY, Pin, fetch, pins
from tests.support import locks

PROJECT = Path(__file__).parents[3]
CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "swarmctl-tests" / "servers"
NOTHING = Path(os.devnull)
PYTHONS = {"bookworm": "3.11", "trixie": "3.13"}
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

RELEASE_PYTHONS = ("3.11", "3.13")  # of the servers that install a release from its source
UNPACK_RELEASE = """
from pathlib import Path
from tests.support.releases import RELEASES, source
source(max(RELEASES), Path("srv/release"))
"""
INSTALL_RELEASE = r"""
cd /srv/release
sed -i 's/grpcio-tools==[0-9.]*/grpcio-tools/' pyproject.toml  # /srv/wheels has only today's version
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


def bare(suite: str) -> list[Path]:
    """A server as a provider delivers it. apt can install our dependencies, firewalld and Docker."""
    script = f"SUITE={suite} SYSTEM='{SYSTEM}' MORE='{DEPENDENCIES} {OPTIONAL}'\n{BARE}"
    return [layer(f"{suite}-bare", script)]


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
    file = package_file(suite)
    script = f"cat >/tmp/{file.name}; dpkg --install /tmp/{file.name}; rm /tmp/{file.name}"
    return on_top(f"{suite}-installed", image, script, stdin=file)


def package_file(suite: str) -> Path:
    """The package of this checkout, for this machine's processor."""
    return package.build(target_for(PYTHONS[suite]))


def target_for(python: str) -> package.PackageTarget:
    return package.PackageTarget(python, subprocess.check_output(["dpkg", "--print-architecture"], text=True).strip())


def released(suite: str) -> list[Path]:
    """A server with the last release, installed with pip and started by a hand-written unit."""
    source = layer("release", 'PYTHONPATH="$PROJECT" "$PYTHON" -c "$1"', UNPACK_RELEASE)
    return on_top(f"{suite}-released", [source, *wheels(), *prepared(suite)], INSTALL_RELEASE)


def laptop() -> list[Path]:
    """Debian 12 with the client's dependencies in the virtual environment /opt/client."""
    wanted = " ".join(f"{pin.name}=={pin.version}" for pin in pins(locks.RUNTIME, target_for("3.11")))
    script = (
        "apt-get -qq install --no-install-recommends python3-venv busybox-static git; python3 -m venv /opt/client; "
        f"/opt/client/bin/pip install -q {wanted}"
    )
    return on_top("laptop", wheels() + bare("bookworm"), script)


def wheels() -> list[Path]:
    """A layer with /srv/wheels, which stands in for PyPI: the locked files, for every supported Python."""
    return [_wheels()]


@functools.cache
def _wheels() -> Path:
    directories: list[Path] = []
    sources: set[Pin] = set()
    for target in map(target_for, locks.PYTHONS):
        runtime = pins(locks.RUNTIME, target)
        sources |= {pin for pin in runtime if pin.name in SOURCE_ONLY}
        directories.append(fetch(runtime, target))
        if target.python in RELEASE_PYTHONS:
            directories.append(fetch([pin for pin in pins(locks.BUILD, target) if pin not in runtime], target))
    return layer("wheels", WHEELS, "\n".join(sorted(map(str, sources))), *map(str, directories))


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
