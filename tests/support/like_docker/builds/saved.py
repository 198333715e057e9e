"""Describes an image from the archive that `save` wrote, without times and without the division into layers."""

import json
import posixpath
import tarfile
from hashlib import sha256
from pathlib import Path
from typing import Any, NamedTuple


class Image(NamedTuple):
    files: dict[str, str]
    config: dict[str, Any]
    history: list[str]


def read_images(path: Path) -> dict[str, Image]:
    """The images by the last part of their names."""
    images = {}
    with tarfile.open(path) as archive:
        for entry in json.load(archive.extractfile("manifest.json")):
            document = json.load(archive.extractfile(entry["Config"]))
            files: dict[str, str] = {}
            for name in entry["Layers"]:
                with tarfile.open(fileobj=archive.extractfile(name)) as layer:
                    files = _applied(layer, files)
            config = document["config"] | {key: document.get(key) for key in ("os", "architecture", "author")}
            history = [line["created_by"] for line in document["history"]]
            image = Image(files, {key: value for key, value in config.items() if value}, history)
            images |= {name.rpartition("/")[2]: image for name in entry["RepoTags"]}
    return images


def _applied(layer: tarfile.TarFile, below: dict[str, str]) -> dict[str, str]:
    added, hidden = {}, []
    for member in layer:
        path = posixpath.normpath(f"/{member.name}")
        directory, name = posixpath.split(path)
        if name == ".wh..wh..opq":
            hidden.append(f"{directory.rstrip('/')}/")
        elif name.startswith(".wh."):
            removed = posixpath.join(directory, name.removeprefix(".wh."))
            below.pop(removed, None)
            hidden.append(f"{removed}/")
        elif path != "/":
            added[path] = f"{member.mode & 0o7777:o} {member.uid}:{member.gid} {_content(layer, member)}"
            hidden += [] if member.isdir() else [f"{path}/"]
    prefixes = tuple(hidden)
    return {path: file for path, file in below.items() if not path.startswith(prefixes)} | added


def _content(layer: tarfile.TarFile, member: tarfile.TarInfo) -> str:
    if member.issym():
        return f"-> {member.linkname}"
    if member.isfile() or member.islnk():
        content = layer.extractfile(member).read()
        return repr(content) if len(content) < 2000 else sha256(content).hexdigest()
    return "directory" if member.isdir() else f"type {member.type.decode()}"
