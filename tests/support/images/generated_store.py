"""An image store with many images, written to disk without buildah."""

import json
import os
import time
from hashlib import sha256
from pathlib import Path

from agent.images.storage.layers import Layers
from agent.images.storage.rootfs import RootFilesystems
from agent.images.store import BuildahImages

NOW = time.time()


def id_of(number: int) -> str:
    return sha256(f"image {number}".encode()).hexdigest()


def generate(root: Path, count: int) -> Layers:
    """Images that tasks have fetched from other nodes, the oldest first. Each has a layer of its own on a common one."""
    layers = Layers(root, "overlay")
    (root / "overlay" / "l").mkdir(parents=True)
    images, entries = [], [{"id": "base", "diff-size": 1000}]
    for number in range(count):
        id_, layer = id_of(number), sha256(f"layer {number}".encode()).hexdigest()
        images.append({"id": id_, "layer": layer, "digest": f"sha256:{layer}", "created": "2026-01-01T00:00:00Z"})
        entries.append({"id": layer, "parent": "base", "diff-size": 10, "diff-digest": f"sha256:{layer}"})
        layers.own_files(layer).mkdir(parents=True)
        (layers.layer_directory(layer) / "link").write_text(f"L{number}")
        (root / "overlay" / "l" / f"L{number}").symlink_to(Path("..", layer, "diff"))
        (layers.directory_of(id_) / "swarm").mkdir(parents=True)
        (layers.directory_of(id_) / "swarm" / "names").write_text(f"docker.io/library/web@sha256:{id_}")
        os.utime(layers.directory_of(id_), (NOW - count + number,) * 2)
    layers.layer_list.parent.mkdir()
    layers.image_list.write_text(json.dumps(images))
    layers.layer_list.write_text(json.dumps(entries))
    return layers


def store(tmp_path: Path, count: int) -> tuple[BuildahImages, Layers]:
    images, layers = BuildahImages(tmp_path, tmp_path / "run", tmp_path), generate(tmp_path / "images", count)
    images.storage._store = layers, RootFilesystems(tmp_path / "rootfs", layers)
    return images, layers
