"""Image transfers between a command and the node daemon: progress, credentials and archives."""

import base64
import sys
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import Annotated, Any, BinaryIO

import typer
from swarm.v1 import node_pb2 as node

from orchestrator.cli.formatting import output
from orchestrator.client.session import Session
from orchestrator.wording import words
lazy from orchestrator.cli.images.credentials import image_auth

TRANSFER_TIMEOUT = 3600.0  # seconds; long enough to transfer or build a very large image


CHUNK = 1 << 20


Push = Annotated[
    bool | None,
    typer.Option(
        "--push/--no-push", help="Push to a registry (default: to the swarm's; without one, publish to the swarm)"
    ),
]


def show(responses: Iterable[node.ImageProgress], quiet: bool) -> node.ImageProgress:
    """Prints progress as it comes, and returns the last response, which has the result."""
    last = node.ImageProgress()
    for response in responses:
        if response.line and not quiet:
            output.note(response.line)
        if response.image_id or response.digest or response.reference:
            last = response
    return last


def registry_auth(client: Session, reference: str, creds: str | None) -> str:
    """The credentials for an image's registry, as `user:password` in base64.

    They come from --creds or from the user's Docker configuration, and are empty if there are none."""
    if creds is not None:
        return base64.b64encode(creds.encode()).decode()
    return image_auth(client, reference)


def write_archive(received: Iterable[Any], archive: str, *, quiet: bool = False) -> None:
    """Writes the `data` of messages to a file, which exists only when it is complete, or to stdout for `-`."""
    if archive == "-":
        for chunk in received:
            sys.stdout.buffer.write(chunk.data)
        sys.stdout.buffer.flush()
        return
    target = Path(archive)
    is_special = target.exists() and not target.is_file()  # for example /dev/stdout: it must not be replaced by a file
    unfinished = target if is_special else Path(f"{target.resolve()}.part")
    try:
        with unfinished.open("wb") as stream, output.live_line(quiet=quiet or is_special) as progress:
            stream.writelines(counted((chunk.data for chunk in received), "Receiving", progress))
        if not is_special:
            unfinished.replace(target.resolve())
    finally:
        if not is_special:
            unfinished.unlink(missing_ok=True)


def chunks(stream: BinaryIO) -> Iterator[bytes]:
    """The file's content, in chunks that fit into a message."""
    while chunk := stream.read(CHUNK):
        yield chunk


def counted(parts: Iterable[bytes], verb: str, progress: Callable[[str], None]) -> Iterator[bytes]:
    """Passes the parts on, and shows their size so far."""
    size = 0
    for part in parts:
        size += len(part)
        progress(f"{verb} {words.size(size)}")
        yield part
    progress("")
