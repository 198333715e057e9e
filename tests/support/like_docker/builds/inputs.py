"""The base images and the build context that all cases share."""

import io
import json
import os
import shutil
import subprocess
import tarfile
from hashlib import sha256
from pathlib import Path

from swarm.specs.images.platforms import architecture_of

CONFIG = {"Env": ["PATH=/bin", "INHERITED=base"], "Cmd": ["sh"], "Labels": {"from": "base"}}
IMAGES = {
    "base:1": CONFIG,
    "service:1": {
        "Entrypoint": ["env"],
        "Cmd": ["sh"],
        "User": "app",
        "WorkingDir": "/home/app",
        "ExposedPorts": {"80/tcp": {}},
        "Volumes": {"/data": {}},
        "StopSignal": "SIGINT",
        "Healthcheck": {"Test": ["CMD", "true"], "Retries": 2},
    },
    "triggers:1": {
        **CONFIG,
        "OnBuild": ["ARG WHO=trigger", "COPY a.txt /triggered/", "RUN echo $WHO > /triggered/who"],
    },
}

FILES = {
    **dict.fromkeys(("a.txt", "b.txt", ".hidden", "with space.txt", "é.txt", "odd[1].txt", "README.md"), 0o644),
    **dict.fromkeys(
        ("src/main.py", "src/notes.md", "src/lib/util.py", "src/lib/deep/id.key", "src/lib/keep.key"), 0o644
    ),
    **dict.fromkeys(("logs/a.log", "logs/keep", "one/package.json", "two/package.json", "two/index.js"), 0o644),
    "modes/group": 0o664,
    "modes/read-only": 0o444,
    "modes/setuid": 0o4755,
    "modes/private/key": 0o600,
    "run.sh": 0o755,
}
DIRECTORIES = {"empty": 0o755, "links": 0o755, "modes/private": 0o700, "modes/sticky": 0o1777, "modes/shared": 0o2775}
LINKS = {
    "links/file": "../a.txt",
    "links/directory": "../src",
    "links/absolute": "/b.txt",
    "links/dangling": "/usr/bin/python3",
    "links/outside": "../../../a.txt",
}


def _add(archive: tarfile.TarFile, name: str, content: bytes = b"", **fields) -> None:
    member = tarfile.TarInfo(name)
    member.size = len(content)
    for field, value in fields.items():
        setattr(member, field, value)
    archive.addfile(member, io.BytesIO(content))


def _base_layer() -> bytes:
    busybox = Path(shutil.which("busybox") or "/bin/busybox")
    layer = io.BytesIO()
    with tarfile.open(fileobj=layer, mode="w") as archive:
        for name in ("bin", "dev", "etc", "home", "proc", "root", "run", "sys", "usr", "usr/lib", "var", "var/old"):
            _add(archive, name, type=tarfile.DIRTYPE, mode=0o755)
        _add(archive, "tmp", type=tarfile.DIRTYPE, mode=0o1777)
        _add(archive, "home/app", type=tarfile.DIRTYPE, mode=0o750, uid=1000, gid=1001)
        _add(archive, "lib", type=tarfile.SYMTYPE, linkname="usr/lib", mode=0o777)
        _add(archive, "var/old/file", b"old")
        _add(archive, "etc/passwd", b"root:x:0:0::/root:/bin/sh\napp:x:1000:1001::/home/app:/bin/sh\n")
        _add(archive, "etc/group", b"root:x:0:\napp:x:1001:\nstaff:x:50:app\n")
        _add(archive, "bin/busybox", busybox.read_bytes(), mode=0o755)
        for name in sorted(set(subprocess.check_output([busybox, "--list"], text=True).split()) - {"busybox"}):
            _add(archive, f"bin/{name}", type=tarfile.SYMTYPE, linkname="busybox", mode=0o777)
    return layer.getvalue()


def write_images(path: Path) -> None:
    """Writes an archive for `load`."""
    layer = _base_layer()
    manifest = []
    with tarfile.open(path, "w") as archive:
        _add(archive, "layer.tar", layer)
        for name, config in IMAGES.items():
            document = {
                "os": "linux",
                "architecture": architecture_of(os.uname().machine),
                "config": config,
                "rootfs": {"type": "layers", "diff_ids": [f"sha256:{sha256(layer).hexdigest()}"]},
                "history": [{"created": "2020-01-01T00:00:00Z", "created_by": "the test"}],
            }
            content = json.dumps(document).encode()
            file = f"{sha256(content).hexdigest()}.json"
            _add(archive, file, content)
            manifest.append({"Config": file, "RepoTags": [name], "Layers": ["layer.tar"]})
        _add(archive, "manifest.json", json.dumps(manifest).encode())


def write_context(root: Path) -> None:
    for name, mode in FILES.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(f"{name}\n")
        os.utime(root / name, (10**9, 10**9))
        os.chown(root / name, 1234, 1234)
        (root / name).chmod(mode)
    for name, mode in DIRECTORIES.items():
        (root / name).mkdir(exist_ok=True)
        (root / name).chmod(mode)
    for name, target in LINKS.items():
        (root / name).symlink_to(target)
    (root / "archives").mkdir()
    (root / "archives/fake.tar.gz").write_text("no archive")
    for name, compression in {"plain.tar": "", "packed.tgz": "gz", "unnamed": "xz", "packed.tar.bz2": "bz2"}.items():
        with tarfile.open(root / "archives" / name, f"w:{compression}") as archive:
            _add(archive, "top", type=tarfile.DIRTYPE, mode=0o750, uid=7, gid=8)
            _add(archive, "top/tool", name.encode(), mode=0o4711, uid=7, gid=8)
            _add(archive, "top/hard", type=tarfile.LNKTYPE, linkname="top/tool", mode=0o4711, uid=7, gid=8)
            _add(archive, "top/soft", type=tarfile.SYMTYPE, linkname="/etc/passwd", mode=0o777)
            _add(archive, "implied/parent/file", b"x", mode=0o640)
