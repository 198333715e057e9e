"""Changes the store's lists of layers and images, under the locks that buildah uses. All functions block."""

from __future__ import annotations

import fcntl
import json
import os
import threading
from collections.abc import Collection, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from swarm.host import durable

from agent.images.storage.layers import Layers

_WRITER_BYTES = 64  # of a lock file. If they change, a running buildah reads the list again
_THREADS = threading.Lock()  # a lock on a file excludes only other processes


@contextmanager
def locked(layers: Layers) -> Iterator[None]:
    with _THREADS, _locked(layers.layer_list), _locked(layers.image_list):
        yield


def read(listing: Path) -> list[dict[str, Any]]:
    return list(json.loads(listing.read_bytes() or b"[]")) if listing.exists() else []


def write(listing: Path, entries: list[dict[str, Any]]) -> None:
    durable.write_atomically(listing, json.dumps(entries).encode())


def remove(listing: Path, ids: Collection[str]) -> None:
    if ids:
        write(listing, [entry for entry in read(listing) if entry["id"] not in ids])


@contextmanager
def _locked(listing: Path) -> Iterator[None]:
    durable.make_directory(listing.parent, 0o700)
    descriptor = os.open(listing.with_suffix(".lock"), os.O_RDWR | os.O_CREAT, 0o644)
    try:
        fcntl.lockf(descriptor, fcntl.LOCK_EX)
        os.write(descriptor, os.urandom(_WRITER_BYTES))
        yield
    finally:
        os.close(descriptor)
