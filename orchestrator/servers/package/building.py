"""Arranges our code, Python, the libraries, the units and the manual as a package.

A package's version ends with a digest of our code and the locks, the same for every target. So a file with the right
name is never stale, and two builds that differ never share a directory on a host.
"""

import asyncio
import gzip
import hashlib
import re
import shlex
import tempfile
import threading
import time
from pathlib import Path, PurePosixPath

from swarm.basics.errors import InvalidArgument
from swarm.host.process import run
from swarm.host.python import python
from swarm.rules.feature_levels import OLDEST
from swarm.rules.upgrade_routes import refusal
from swarm.version import VERSION

from orchestrator.servers.installation import layout, running
from orchestrator.servers.package import contents, deb, interpreter, wheels
from orchestrator.servers.package.target import GLIBC_MINOR, Package, PackageTarget

DEPENDS = (
    "systemd", "crun", "runc", "conmon", "buildah", "netavark", "nftables", "iproute2", "conntrack", "tini", "rsync",
    "restic", "git", "openssh-client", "ca-certificates", "procps", "libstdc++6", "haproxy", "keepalived",
    "wireguard-go", "busybox-static | busybox",
)  # fmt: skip
# `apt autoremove` keeps what a package suggests, and the way back to the previous release needs the system's Python.
SUGGESTS = ("apparmor", "python3.11 | python3.12 | python3.13 | python3.14")
DESCRIPTION = """container orchestrator in the style of Docker Swarm
 The daemon swarmd runs the containers, networks and volumes of one host, and
 joins it to a swarm. The command swarmctl manages the swarm."""
PROGRAMS = {"swarmctl": "orchestrator.swarmctl", "swarmd": "agent.main"}
MANUAL_TIMEOUT = 300.0
_LIBRARIES = f"{layout.PACKAGED}/{contents.SITE_PACKAGES}"
_SCRIPTS = Path(__file__).with_name("scripts")
_building = threading.Lock()  # hosts of one kind wait for the same build


def build(target: PackageTarget, directory: Path | None = None, *, version: str = VERSION) -> Path:
    """The package of the running code, in `directory` or the user's cache. It is built only if it is not there yet.

    Raises SwarmError and OSError."""
    with _building:
        code = _code(version)
        package = Package(f"{version}+py{target.python.replace('.', '')}.{_digest(code)}", target)
        path = (directory or interpreter.cache_directory()) / package.file_name
        if not path.exists():
            _write(path, package, _files(package, code))
        if directory is None:
            wheels.note_use(path, "swarmctl_*.deb")
        return path


def own_build() -> str:
    """RELEASE+DIGEST of the packages that `build` makes."""
    return f"{VERSION}+{_digest(_code(VERSION))}"


def build_of(package_version: str) -> str:
    """RELEASE+DIGEST: a package's version without its Python."""
    return re.sub(r"\+py\d+\.", "+", package_version)


def describe(path: Path) -> Package:
    """Reads the fields of a package. Raises InvalidArgument if the file is no package of ours, and OSError."""
    try:
        with path.open("rb") as stream:
            fields = deb.read_fields(stream)
    except ValueError:
        fields = {}
    found = re.fullmatch(r"[\d.]+\+py\d+\.[0-9a-f]+", fields.get("Version", ""))
    if fields.get("Package") != "swarmctl" or found is None:
        raise InvalidArgument(f"{path} is not a complete package of swarmctl; `./dev package` builds one")
    return Package(found[0], PackageTarget(fields.get("Architecture", "")))


def scripts(package: Package) -> dict[str, bytes]:
    """The scripts that dpkg runs, by name."""
    values = {
        "VERSION": package.version,
        "OLDEST": str(OLDEST),
        "FIND_OBSTACLE": shlex.quote(Path(running.__file__).read_text("utf-8")),
        "REFUSAL": shlex.quote(f"Error: {refusal('%s')}\n"),
    }
    return {
        name: re.sub(r"@([A-Z_]+)@", lambda found: values[found[1]], (_SCRIPTS / name).read_text("utf-8")).encode()
        for name in ("preinst", "postinst", "prerm", "postrm")
    }


def _code(version: str) -> dict[str, bytes]:
    return {**contents.own_files(), "swarm/version.py": f'VERSION = "{version}"\n'.encode()}


def _digest(code: dict[str, bytes]) -> str:
    digest = hashlib.sha256()
    for name, data in sorted(code.items()):
        digest.update(f"{name} {len(data)} ".encode() + data)
    return digest.hexdigest()[:8]


def _write(path: Path, package: Package, files: deb.Tree) -> None:
    fields = {
        "Package": "swarmctl",
        "Version": package.version,
        "Architecture": package.target.architecture,
        "Maintainer": "The swarmctl maintainers",
        "Section": "admin",
        "Priority": "optional",
        "Depends": ", ".join([f"libc6 (>= 2.{GLIBC_MINOR})", *interpreter.HOST_PACKAGES, *DEPENDS]),
        "Suggests": ", ".join(SUGGESTS),
        "Description": DESCRIPTION,
    }
    path.parent.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=path.parent) as scratch:
        with Path(scratch, path.name).open("wb") as stream:
            deb.write(stream, fields, scripts(package), files, int(time.time()))
        Path(scratch, path.name).replace(path)


def _files(package: Package, code: dict[str, bytes]) -> deb.Tree:
    runtime = contents.runtime(package.target, layout.ROOT / package.version)
    files: interpreter.Files = {
        **{f"{layout.PACKAGED}/{name}": content for name, content in runtime.items()},
        **{f"{_LIBRARIES}/{name}": data for name, data in code.items()},
        **{f"/usr/share/{name}": data for name, data in _manual().items()},
        **{str(layout.UNIT.with_name(name)): text.encode() for name, text in layout.units().items()},
        "/usr/share/doc/swarmctl/copyright": _copyright(package.target),
        # Without this file, Python would prefer the libraries in the user's home directory to ours.
        f"{layout.PACKAGED}/pyvenv.cfg": b"include-system-site-packages = false\n",
        str(layout.PACKAGED_VERSION): package.version.encode(),
    }
    for name, module in PROGRAMS.items():
        # The first line names the version's own directory, so the process stays there when `current` changes.
        script = f"#!{layout.ROOT}/{package.version}/bin/python -P\nfrom {module} import main\n\nmain()\n"
        files[f"{layout.PACKAGED}/bin/{name}"] = script.encode()
        files[f"/usr/bin/{name}"] = PurePosixPath("..", layout.CURRENT.relative_to("/usr"), "bin", name)
    return {path.removeprefix("/"): content for path, content in files.items()}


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


def _copyright(target: PackageTarget) -> bytes:
    programs = "".join(f"  {one.name} {one.version}: {one.license}\n" for one in interpreter.archives(target.machine))
    libraries = "".join(f"  {one.name} {one.version}\n" for one in wheels.pins(wheels.RUNTIME_LOCK, target))
    return (
        "Copyright: the swarmctl maintainers\n"
        "License: Apache-2.0; see /usr/share/common-licenses/Apache-2.0\n\n"
        f"xterm.js is included under the MIT license; see {_LIBRARIES}/orchestrator/console/static/xterm.\n\n"
        f"These builds of conda-forge are included. Their licenses are in {layout.PACKAGED}/licenses.\n\n{programs}\n"
        "The Python packages below are included. Each has its own license, in its directory NAME-VERSION.dist-info of\n"
        f"{_LIBRARIES}.\n\n{libraries}"
    ).encode()
