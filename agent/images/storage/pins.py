"""The digests under which images arrived from other nodes, and the documents that lead from there to the configuration.

buildah records a name with a digest only when it pulls from a registry. So we keep such names, the *pins*, in a directory of
our own inside the image's directory. buildah removes it together with the image.

    DRIVER-images/ID/swarm/names     one NAME@DIGEST on each line
    DRIVER-images/ID/swarm/HEX.json  an index or a manifest
"""

from collections.abc import Iterable, Sequence
from hashlib import sha256
from pathlib import Path

from swarm.host import durable

_DIRECTORY = "swarm"


def names(image: Path) -> tuple[str, ...]:
    """The pins of the image with this directory."""
    try:
        return tuple((image / _DIRECTORY / "names").read_text().split())
    except FileNotFoundError:
        return ()


def documents(image: Path) -> list[Path]:
    return list((image / _DIRECTORY).glob("*.json"))


def write(image: Path, pins: Sequence[str], new_documents: Iterable[bytes] = ()) -> None:
    """Replaces the image's pins. They come last, so that no pin lacks its documents after a crash. Raises OSError."""
    directory = image / _DIRECTORY
    durable.make_directory(directory)
    for data in new_documents:
        durable.write_atomically(directory / f"{sha256(data).hexdigest()}.json", data)
    durable.write_atomically(directory / "names", "\n".join(pins).encode())
