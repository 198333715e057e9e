"""Arranges our code, its dependencies, the units and the manual as a package.

A package's version ends with a digest of all that it is made of. So a file with the right name is never stale, and
two builds that differ never share a directory on a host.
"""

from __future__ import annotations

import asyncio
import gzip
import hashlib
import re
import tempfile
import threading
import time
from importlib import metadata
from pathlib import Path, PurePosixPath

from swarm.errors import InvalidArgument
from swarm.host.process import run
from swarm.host.python import python
from swarm.version import VERSION

from orchestrator.servers.installation import layout
from orchestrator.servers.package import contents, deb
from orchestrator.servers.package.target import GLIBC_MINOR, Package, Target

DEPENDS = (
    "systemd", "crun", "runc", "conmon", "buildah", "netavark", "nftables", "iproute2", "conntrack", "tini", "rsync",
    "restic", "git", "openssh-client", "ca-certificates", "procps", "libstdc++6", "haproxy", "wireguard-go",
)  # fmt: skip
DESCRIPTION = """container orchestrator in the style of Docker Swarm
 The daemon swarmd runs the containers, networks and volumes of one host, and
 joins it to a swarm. The command swarmctl manages the swarm."""
PROGRAMS = {"swarmctl": "orchestrator.swarmctl", "swarmd": "agent.main"}
CACHE_LIFETIME = 7 * 86400  # seconds after its last use
MANUAL_TIMEOUT = 300.0
_SCRIPTS = Path(__file__).with_name("scripts")
_building = threading.Lock()  # hosts of one kind wait for the same build


def build(target: Target, directory: Path | None = None, *, version: str = VERSION) -> Path:
    """The package of the running code, in `directory` or the user's cache. It is built only if it is not there yet.

    Raises SwarmError and OSError."""
    with _building:
        requirements = contents.own_requirements()
        dependencies = contents.dependencies(requirements, target)
        code = {**contents.own_files(), "swarm/version.py": f'VERSION = "{version}"\n'.encode()}
        digest = hashlib.sha256(repr([(each.name, each.version) for each in dependencies]).encode())
        for name, data in sorted(code.items()):
            digest.update(f"{name} {len(data)} ".encode() + data)
        package = Package(f"{version}+py{target.python.replace('.', '')}.{digest.hexdigest()[:8]}", target)
        path = (directory or contents.cache_directory()) / package.file_name
        if not path.exists():
            _write(path, package, _files(package, {**code, **_metadata(version, requirements)}, dependencies))
        if directory is None:
            _note_use(path)
        return path


def describe(path: Path) -> Package:
    """Raises InvalidArgument if the file is no package of ours, and OSError."""
    try:
        with path.open("rb") as stream:
            fields = deb.read_fields(stream)
    except ValueError:
        fields = {}
    found = re.fullmatch(r"[\d.]+\+py3(\d+)\.[0-9a-f]+", fields.get("Version", ""))
    if fields.get("Package") != "swarmctl" or found is None:
        raise InvalidArgument(f"{path} is not a complete package of swarmctl; `./dev package` builds one")
    return Package(found[0], Target(f"3.{found[1]}", fields.get("Architecture", "")))


def _write(path: Path, package: Package, files: deb.Tree) -> None:
    fields = {
        "Package": "swarmctl",
        "Version": package.version,
        "Architecture": package.target.architecture,
        "Maintainer": "The swarmctl maintainers",
        "Section": "admin",
        "Priority": "optional",
        "Depends": ", ".join([f"python{package.target.python}", f"libc6 (>= 2.{GLIBC_MINOR})", *DEPENDS]),
        "Suggests": "apparmor, python3-pip",
        "Description": DESCRIPTION,
    }
    scripts = {
        name: (_SCRIPTS / name).read_bytes().replace(b"@VERSION@", package.version.encode())
        for name in ("preinst", "postinst", "prerm", "postrm")
    }
    path.parent.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=path.parent) as scratch:
        with Path(scratch, path.name).open("wb") as stream:
            deb.write(stream, fields, scripts, files, int(time.time()))
        Path(scratch, path.name).replace(path)


def _files(package: Package, code: dict[str, bytes], dependencies: list[metadata.Distribution]) -> deb.Tree:
    interpreter = f"python{package.target.python}"
    libraries = f"{layout.PACKAGED}/lib/{interpreter}/site-packages"
    for distribution in dependencies:
        code = {**contents.files_of(distribution), **code}
    files: dict[str, bytes | PurePosixPath] = {
        **{f"{libraries}/{name}": data for name, data in code.items()},
        **{f"/usr/share/{name}": data for name, data in _manual().items()},
        **{str(layout.UNIT.with_name(name)): text.encode() for name, text in layout.units().items()},
        "/usr/share/doc/swarmctl/copyright": _copyright(libraries, dependencies),
        f"{layout.PACKAGED}/pyvenv.cfg": b"home = /usr/bin\ninclude-system-site-packages = false\n",
        f"{layout.PACKAGED}/bin/python": PurePosixPath("/usr/bin", interpreter),
        str(layout.PACKAGED_VERSION): package.version.encode(),
    }
    for name, module in PROGRAMS.items():
        # The first line names the version's own directory, so the process stays there when `current` changes.
        script = f"#!{layout.ROOT}/{package.version}/bin/python -P\nfrom {module} import main\n\nmain()\n"
        files[f"{layout.PACKAGED}/bin/{name}"] = script.encode()
        files[f"/usr/bin/{name}"] = PurePosixPath("..", layout.CURRENT.relative_to("/usr"), "bin", name)
    return {path.removeprefix("/"): content for path, content in files.items()}


def _metadata(version: str, requirements: list[str]) -> dict[str, bytes]:
    """What an installed package needs to build packages itself."""
    lines = ["Metadata-Version: 2.1", "Name: swarmctl", f"Version: {version}"]
    lines += [f"Requires-Dist: {line}" for line in requirements]
    return {f"swarmctl-{version}.dist-info/METADATA": "".join(f"{line}\n" for line in lines).encode()}


def _manual() -> dict[str, bytes]:
    """Man pages and completions, by their paths below /usr/share. They come from the commands, which are a layer above."""
    with tempfile.TemporaryDirectory() as directory:
        asyncio.run(run(python("-m", "orchestrator.cli.manual", directory), timeout=MANUAL_TIMEOUT))
        found = {str(path.relative_to(directory)): path for path in Path(directory).rglob("*") if path.is_file()}
        pages = {name for name in found if name.startswith("man/")}
        return {
            **{f"{name}.gz": gzip.compress(found[name].read_bytes(), mtime=0) for name in pages},
            **{name: found[name].read_bytes() for name in found.keys() - pages},
        }


def _copyright(libraries: str, dependencies: list[metadata.Distribution]) -> bytes:
    return (
        "Copyright: the swarmctl maintainers\n"
        "License: Apache-2.0; see /usr/share/common-licenses/Apache-2.0\n\n"
        f"The Python packages below are included. Each has its own license, in its directory NAME-VERSION.dist-info of\n"
        f"{libraries}.\n\n" + "".join(f"  {each.name} {each.version}\n" for each in dependencies)
    ).encode()


def _note_use(path: Path) -> None:
    """Keeps this package in the cache, and removes those that were not used for long."""
    path.touch()
    for other in path.parent.glob("swarmctl_*.deb"):
        if other.stat().st_mtime < time.time() - CACHE_LIFETIME:
            other.unlink(missing_ok=True)
