"""Makes the inputs that both sides get: images in the registry, archives, directories and Compose files."""

import gzip
import json
import random
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from orchestrator.lab.quickstart import BUSYBOX
from tests.support.image_archives import SmallImage, classic_archive, digest, tar_of

REGISTRY = "127.0.0.1:5000"
BASE = f"{REGISTRY}/base:1"  # all hosts have it when a group starts
FILE_BYTES = 20_000
IDLE = ("sleep", "100000")
_PROGRAMS = ("sh", "sleep", "true", "cat", "find", "seq", "httpd")
_TEXT = b"".join(b"line %d of some source file\n" % number for number in range(1000))[:FILE_BYTES]
_OCI = "application/vnd.oci.image"


@dataclass(frozen=True)
class Inputs:
    directory: Path
    percent: int = 100

    def sized(self, count: int) -> int:
        """The chosen share of a size."""
        return max(2, count * self.percent // 100)

    @property
    def registry(self) -> Path:
        return self.directory / "registry"

    def publish(self, name: str, files: int = 0, layers: int = 1, versions: int = 0) -> None:
        """Puts the image `name:1` into the registry, and `name:v0` and so on, each with one more tiny layer.

        Its layers are new to all hosts, even its busybox. Docker keeps the layers of an image after `save` and `rmi`, so a
        second pull of the same ones would do no work.
        """
        contents = [_files(f"data/{number}", files // layers) for number in range(layers)]
        programs = {f"bin/{program}": "busybox" for program in _PROGRAMS}
        first = {"bin/busybox": Path(BUSYBOX).read_bytes(), **programs, "name": name.encode(), **contents[0]}
        with ThreadPoolExecutor() as pool:
            stored = list(pool.map(lambda content: self._layer(name, content), [first, *contents[1:]]))
        self._tag(name, "1", stored)
        for number in range(versions):
            self._tag(name, f"v{number}", [*stored, self._layer(name, _files("version", 1))])

    def pushed_layers(self, name: str) -> int:
        """How many layers the registry has for `name:1`."""
        link = self._repository(name) / "_manifests/tags/1/current/link"
        return len(json.loads(self._blob(link.read_text()).read_bytes())["layers"])

    def write_tiny_images(self, file: str, names: Sequence[str]) -> None:
        images = {name: SmallImage([tar_of({"name": name.encode()})]) for name in names}
        (self.directory / file).write_bytes(classic_archive(images))

    def write_tree(self, name: str, files: int) -> None:
        for path, content in _files(name, files).items():
            (self.directory / path).parent.mkdir(parents=True, exist_ok=True)
            (self.directory / path).write_bytes(content)

    def write_stack(self, file: str, services: Sequence[Mapping[str, Any]], subnet: str = "") -> None:
        """The services are `s0` and so on, with these additional settings. The default subnet is too small for hundreds."""
        named = {f"s{number}": {"image": BASE, "stop_signal": "SIGKILL", **own} for number, own in enumerate(services)}
        networks = {"networks": {"default": {"ipam": {"config": [{"subnet": subnet}]}}}} if subnet else {}
        (self.directory / file).write_text(json.dumps({"version": "3.8", "services": named, **networks}))

    def _layer(self, name: str, files: Mapping[str, bytes | str]) -> tuple[str, dict[str, Any]]:
        """The digest of its contents, and its descriptor."""
        archive = tar_of(files)
        return digest(archive), self._store(name, "layer.v1.tar+gzip", gzip.compress(archive, 1))

    def _tag(self, name: str, tag: str, layers: Sequence[tuple[str, dict[str, Any]]]) -> None:
        config = json.loads(SmallImage([], command=IDLE).config)
        config["rootfs"]["diff_ids"] = [content for content, _ in layers]
        config["history"] = [{"created": "2020-01-01T00:00:00Z", "created_by": "COPY"}] * len(layers)
        manifest = {
            "schemaVersion": 2,
            "mediaType": f"{_OCI}.manifest.v1+json",
            "config": self._store(name, "config.v1+json", json.dumps(config).encode()),
            "layers": [descriptor for _, descriptor in layers],
        }
        stored = self._store(name, "manifest.v1+json", json.dumps(manifest).encode())["digest"]
        for link in (f"revisions/{stored.replace(':', '/')}", f"tags/{tag}/current"):
            _write(self._repository(name) / "_manifests" / link / "link", stored.encode())

    def _store(self, name: str, kind: str, content: bytes) -> dict[str, Any]:
        found = digest(content)
        _write(self._blob(found), content)
        _write(self._repository(name) / "_layers" / found.replace(":", "/") / "link", found.encode())
        return {"mediaType": f"{_OCI}.{kind}", "digest": found, "size": len(content)}

    def _repository(self, name: str) -> Path:
        return self.registry / "docker/registry/v2/repositories" / name

    def _blob(self, name: str) -> Path:
        number = name.removeprefix("sha256:")
        return self.registry / "docker/registry/v2/blobs/sha256" / number[:2] / number / "data"


def _files(directory: str, count: int) -> dict[str, bytes]:
    """Half are random and half are text, so they compress about as real files do."""
    return {
        f"{directory}/{number // 100}/{number}": _TEXT if number % 2 else random.randbytes(FILE_BYTES)
        for number in range(count)
    }


def _write(path: Path, content: bytes) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(content)
