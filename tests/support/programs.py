"""The programs that tests need in other versions than the system has, with their pinned versions.

The first test that needs a group fetches it into the user's cache directory. Tests look programs up there, never in PATH.
To update a program, change its version in `PINNED`.
"""

import asyncio
import fcntl
import hashlib
import logging
import os
import shutil
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from tests.support import locks

CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "swarmctl-tests" / "programs"
# The system's own client if there is one, because some tests depend on its version.
DOCKER = shutil.which("docker", path=f"/usr/bin:{os.environ.get('PATH', '')}") or "docker"
TIMEOUT = 900.0  # seconds for each download

# Each group has a source and a directory of its own. Debian drops old revisions, so only its upstream versions are pinned.
PINNED = {
    "newest": (
        "conda-forge",
        "docker-buildx==0.34.1 docker-cli==29.5.2 docker-compose==5.5.1 openssh==10.5p1 rclone==1.73.3 seaweedfs==4.18 "
        "traefik==3.7.1",
    ),
    "cosign": ("conda-forge", "cosign==3.0.4"),
    "gitea": ("conda-forge", "gitea==1.25.5"),
    "helm": ("conda-forge", "kubernetes-helm==4.2.0"),
    "sops": ("conda-forge", "go-sops==3.13.1"),
    "age": ("bookworm", "age=1.1.1"),
    "debian12": ("bookworm", "restic=0.14.0"),
    "fuse": ("bookworm", "fuse3=3.14.0"),
    "debian13": (
        "trixie",
        "containerd=1.7.24 docker-buildx=0.13.1 docker-cli=26.1.5 docker-compose=2.26.1 docker.io=26.1.5 restic=0.18.0",
    ),
    "prometheus3": ("sid", "prometheus=3. promtool=3."),  # sid keeps only its newest version
    "monitoring": ("trixie", "prometheus=2.53.3"),
    # These list all dependencies that their environment lacks. Compose 1 asks for a PyYAML that no longer builds.
    "compose1": (
        "pypi",
        "docker-compose==1.29.2 attrs==26.1.0 distro==1.9.0 docker==6.1.3 dockerpty==0.4.1 docopt==0.6.2 jsonschema==3.2.0 "
        "pyrsistent==0.20.0 python-dotenv==0.21.1 requests==2.31.0 setuptools==84.2.1 six==1.17.0 texttable==1.7.6 "
        "websocket-client==1.9.2",
    ),
    "testcontainers": ("pypi", "testcontainers==4.15.0 python-dotenv==1.2.5 wrapt==2.5.2"),
    # Node.js itself comes from conda-forge. The date pins the dependencies.
    "node": (
        "npm",
        "nodejs==26.10.0 --before=2027-01-08 @devcontainers/cli@0.93.0 dockerode@5.0.1 testcontainers@12.2.4",
    ),
    "oidc": ("npm", "nodejs==26.10.0 --before=2027-01-08 oidc-provider@9.17.0"),
    "mysql80": ("conda-forge", "mysql-server==8.0.33 mysql-client==8.0.33"),
    "mysql84": ("conda-forge", "mysql-server==8.4.2"),
    "postgres18": ("conda-forge", "postgresql==18.6"),
    "nomad": ("conda-forge", "nomad==1.11.3"),
    # The system's Python with the libraries of these locks, as on a server of an earlier release.
    "server": ("locks", "build.lock runtime.lock"),
}


def directory(group: str) -> Path:
    """The directory with the packages of a group of `PINNED`. Fetches them if they are missing."""
    if not _is_fetched(group):
        CACHE.mkdir(parents=True, exist_ok=True)
        # In a thread, because the caller may run an event loop.
        with (CACHE / f"{group}.lock").open("w") as lock, ThreadPoolExecutor(1) as thread:
            fcntl.flock(lock, fcntl.LOCK_EX)
            if not _is_fetched(group):
                # Not printed, because the test may be capturing the output of a command.
                logging.getLogger(__name__).warning('Fetching the programs "%s" into %s', group, CACHE)
                thread.submit(_fetch, group).result()
    return _place(group)


def program(name: str, group: str = "newest") -> Path:
    """The path of an executable."""
    root = directory(group)
    found = shutil.which(name, path=f"{root}/bin:{root}/usr/bin")
    assert found, f"there is no program {name} in {root}"
    return Path(found)


def _place(group: str) -> Path:
    """The name depends on the versions, so checkouts with different ones can share the cache."""
    source, packages = PINNED[group]
    python = sys.implementation.cache_tag if source == "pypi" else ""
    if source == "locks":
        packages = "".join((locks.RELEASED / name).read_text() for name in packages.split())
    return CACHE / f"{group}-{hashlib.sha256(f'{source} {packages} {python}'.encode()).hexdigest()[:12]}"


def _is_fetched(group: str) -> bool:
    return (_place(group) / "complete").exists()


def _fetch(group: str) -> None:
    """Installs in the final place, because programs from conda-forge contain their own path."""
    source, packages, root = PINNED[group][0], PINNED[group][1].split(), _place(group)
    shutil.rmtree(root, ignore_errors=True)
    root.mkdir()
    with tempfile.TemporaryDirectory(dir=CACHE) as name:
        scratch = Path(name)
        if source == "conda-forge":
            asyncio.run(_from_conda_forge(packages, root, scratch))
        elif source == "pypi":
            _run(sys.executable, "-m", "pip", "install", "--quiet", "--no-deps", "--target", root, *packages)
        elif source == "locks":
            _from_locks(packages, root)
        elif source == "npm":
            asyncio.run(_from_conda_forge(packages[:1], root, scratch))
            options = (
                "--no-audit",
                "--no-fund",
                "--no-update-notifier",
                "--ignore-scripts",
                f"--prefix={root}/clients",
            )
            _run(root / "bin/node", root / "bin/npm", "install", *options, *packages[1:])
        else:
            _from_debian(source, packages, root, scratch)
    (root / "complete").touch()


def _from_locks(names: list[str], root: Path) -> None:
    """Makes an environment of the system's Python. Its `swarmctl` runs the version that PYTHONPATH names."""
    python, swarmctl = root / "bin/python", root / "bin/swarmctl"
    _run("/usr/bin/python3", "-m", "venv", root)
    for lock in map(locks.RELEASED.joinpath, names):
        _run(python, "-m", "pip", "install", "--no-deps", "--no-build-isolation", "-r", lock)
    swarmctl.write_text(f"#!{python}\nfrom orchestrator.swarmctl import main\nmain()\n")
    swarmctl.chmod(0o755)


async def _from_conda_forge(packages: list[str], root: Path, scratch: Path) -> None:
    import rattler

    async with asyncio.timeout(TIMEOUT):
        gateway, system = rattler.Gateway(cache_dir=scratch / "index"), rattler.VirtualPackage.detect()
        records = await rattler.solve(["conda-forge"], packages, gateway=gateway, virtual_packages=system)
        await rattler.install(records, root, cache_dir=scratch / "packages", show_progress=False)


def _from_debian(suite: str, packages: list[str], root: Path, scratch: Path) -> None:
    """Only unpacks the packages. Their programs need at most the C library, so they run on other releases too."""
    for name in ("lists/partial", "cache", "none"):
        (scratch / name).mkdir(parents=True)
    keys = "/usr/share/keyrings/debian-archive-keyring.gpg"
    (scratch / "sources.list").write_text(f"deb [signed-by={keys}] http://deb.debian.org/debian {suite} main\n")
    settings = {
        "Dir::Etc::SourceList": scratch / "sources.list",
        "Dir::Etc::SourceParts": scratch / "none",
        "Dir::State::Lists": scratch / "lists",
        "Dir::State::Status": "/dev/null",
        "Dir::Cache": scratch / "cache",
        "APT::Sandbox::User": "root",
        "Acquire::Languages": "none",
        "Acquire::Retries": 3,
    }
    apt = ["apt-get", "-qq", *(f"-o{name}={value}" for name, value in settings.items())]
    _run(*apt, "update", "--error-on=any")
    _run(*apt, "download", *(f"{package}*" for package in packages), cwd=scratch)
    for package in scratch.glob("*.deb"):
        _run("dpkg", "-x", package, root)


def _run(*command: str | Path, cwd: Path | None = None) -> None:
    done = subprocess.run(command, cwd=cwd, capture_output=True, text=True, timeout=TIMEOUT, check=False)
    if done.returncode != 0:
        raise RuntimeError(done.stderr.strip())
