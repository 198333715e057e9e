"""Small images, and archives of them as different versions of Docker save them."""

import gzip
import io
import json
import subprocess
import tarfile
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from hashlib import sha256
from pathlib import Path
from typing import Any

from agent.images.interface import ImageStore
from orchestrator.lab.quickstart import BUSYBOX


def digest(data: bytes) -> str:
    return f"sha256:{sha256(data).hexdigest()}"


async def save(images: ImageStore, references: Sequence[str], archive: Path) -> None:
    archive.write_bytes(b"".join([piece async for piece in images.save(references)]))


def tar_of(files: Mapping[str, bytes | str]) -> bytes:
    """A text instead of bytes is the target of a link."""
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w") as archive:
        for name, content in files.items():
            entry = tarfile.TarInfo(name)
            entry.mode = 0o755
            if isinstance(content, str):
                entry.type, entry.linkname = tarfile.SYMTYPE, content
                archive.addfile(entry)
            else:
                entry.size = len(content)
                archive.addfile(entry, io.BytesIO(content))
    return packed.getvalue()


@dataclass(frozen=True)
class SmallImage:
    layers: Sequence[bytes]
    architecture: str = "amd64"
    variant: str = ""
    command: Sequence[str] = ()

    @property
    def config(self) -> bytes:
        document = {"architecture": self.architecture, "os": "linux", "config": {"Cmd": list(self.command)}}
        variant = {"variant": self.variant} if self.variant else {}
        layers = {"type": "layers", "diff_ids": [digest(layer) for layer in self.layers]}
        return json.dumps({**document, **variant, "rootfs": layers}).encode()

    @property
    def id(self) -> str:
        return digest(self.config)


def classic_archive(images: Mapping[str, SmallImage]) -> bytes:
    """As Docker 20.10 saves images: a layer that it has written already becomes a link. The name "" stands for none."""
    files: dict[str, bytes | str] = {}
    written: dict[bytes, str] = {}
    listed = []
    for number, (name, image) in enumerate(images.items()):
        paths = [f"{number}-{place}/layer.tar" for place in range(len(image.layers))]
        for path, layer in zip(paths, image.layers, strict=True):
            files[path] = f"../{written[layer]}" if layer in written else layer
            written.setdefault(layer, path)
        files[f"{image.id[7:]}.json"] = image.config
        listed.append({"Config": f"{image.id[7:]}.json", "RepoTags": [name] if name else None, "Layers": paths})
    return tar_of({**files, "manifest.json": json.dumps(listed).encode()})


def containerd_archive(
    name: str, variants: Sequence[SmallImage], compress: Callable[[bytes], bytes] = gzip.compress
) -> bytes:
    """As Docker saves an image from the containerd store: with an attestation, and a platform that it never pulled."""
    files: dict[str, bytes | str] = {}

    def blob(content: bytes | dict[str, Any], **more: Any) -> dict[str, Any]:
        data = content if isinstance(content, bytes) else json.dumps(content).encode()
        files[path({"digest": digest(data)})] = data
        return {"digest": digest(data), "size": len(data), **more}

    def path(descriptor: Mapping[str, Any]) -> str:
        return f"blobs/sha256/{descriptor['digest'][7:]}"

    manifests: list[dict[str, Any]] = [
        {"config": blob(each.config), "layers": [blob(compress(layer)) for layer in each.layers]} for each in variants
    ]
    attestation = {"config": blob(SmallImage([b"{}"], "unknown").config), "layers": [blob(b"{}")]}
    entries = [
        *map(blob, manifests),
        blob(attestation, platform={"os": "unknown", "architecture": "unknown"}),
        {"digest": digest(b"elsewhere"), "platform": {"os": "linux", "architecture": "s390x"}},
    ]
    top = blob({"manifests": entries}, annotations={"io.containerd.image.name": f"docker.io/library/{name}"})
    first = {"Config": path(manifests[0]["config"]), "RepoTags": [name], "Layers": [*map(path, manifests[0]["layers"])]}
    lists = {"index.json": {"manifests": [top]}, "manifest.json": [first]}
    return tar_of({**files, **{key: json.dumps(value).encode() for key, value in lists.items()}})


def busybox() -> bytes:
    """A root file system to import: BusyBox, and a link for each of its programs."""
    content = io.BytesIO()
    with tarfile.open(fileobj=content, mode="w") as archive:
        archive.add(BUSYBOX, "bin/busybox")
        for program in set(subprocess.check_output([BUSYBOX, "--list"], text=True).split()) - {"busybox"}:
            link = tarfile.TarInfo(f"bin/{program}")
            link.type, link.linkname = tarfile.SYMTYPE, "busybox"
            archive.addfile(link)
    return content.getvalue()
