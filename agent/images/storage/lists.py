"""Takes the locks that buildah uses for the store's lists of layers and images. This blocks."""

import fcntl
import os
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from swarm.host import durable

from agent.images.storage.layers import Layers

_WRITER_BYTES = 64  # of a lock file. If they change, a running buildah reads the list again
_THREADS = threading.Lock()  # a lock on a file excludes only other processes


@contextmanager
def locked(layers: Layers) -> Iterator[None]:
    with _THREADS, _locked(layers.layer_list), _locked(layers.image_list):
        yield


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
