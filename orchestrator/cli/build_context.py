"""Sends a directory to the node daemon, which builds an image from it: for `image build` and `stack deploy`.

A thread packs the directory into a pipe while it is being sent, so it is never completely in memory. Files that
`.containerignore` or `.dockerignore` excludes are not sent.
"""

from __future__ import annotations

import io
import os
import tarfile
import threading
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path

from swarm.errors import InvalidArgument
from swarm.v1 import node_pb2 as node

from orchestrator.cli.ignore import Ignored
from orchestrator.cli.images import CHUNK, TRANSFER_TIMEOUT, chunks, registry_auth, show
from orchestrator.client.session import Session

IGNORE_FILES = (".containerignore", ".dockerignore")


BUILD_FILES = ("Containerfile", "Dockerfile")


INLINE = ".dockerfile-inline"  # name of a build file that is not in the directory


def build_image(
    client: Session, directory: str, options: node.BuildRequest.Options, *, text: str = "", quiet: bool
) -> str:
    """Builds an image and returns its id. `text`: the build file, if it is not in the directory. Raises InvalidArgument."""
    root = Path(directory)
    if not root.is_dir():
        raise InvalidArgument(f"{directory} is not a directory; name the one with the files to build from")
    options.file = INLINE if text else build_file(root, options.file or None)
    for tag in options.tags if options.push else ():
        options.registry_auth[tag] = registry_auth(client, tag, None)

    def requests() -> Iterator[node.BuildRequest]:
        yield node.BuildRequest(options=options)
        for chunk in packed(root, keep={options.file}, added={INLINE: text.encode()} if text else {}):
            yield node.BuildRequest(context=chunk)

    sent = client.images().send_stream(lambda stub: stub.Build, requests(), timeout=TRANSFER_TIMEOUT)
    last = show(sent, quiet)
    return last.image_id or last.reference


def build_file(root: Path, named: str | None) -> str:
    """The path of the build file inside the directory. Raises InvalidArgument."""
    if named is None:
        for name in BUILD_FILES:
            if (root / name).is_file():
                return name
        raise InvalidArgument(f"{root} has neither a {' nor a '.join(BUILD_FILES)}; name the build file with --file")
    for candidate in (Path(named), root / named):
        if candidate.is_file():
            try:
                return str(candidate.resolve().relative_to(root.resolve()))
            except ValueError as error:
                raise InvalidArgument(f"--file {named} lies outside of {root}; only files in it are sent") from error
    raise InvalidArgument(f"--file {named} does not exist")


def packed(root: Path, keep: set[str], added: Mapping[str, bytes] | None = None) -> Iterator[bytes]:
    """The directory as tar, in chunks. `keep` is packed whatever the ignore file says; `added` are further files."""
    read_end, write_end = os.pipe()
    failures: list[BaseException] = []

    def pack() -> None:
        try:
            with os.fdopen(write_end, "wb") as sink, tarfile.open(fileobj=sink, mode="w|", bufsize=CHUNK) as archive:
                for path in contents(root, keep):
                    archive.add(root / path, arcname=path, recursive=False)
                for path, content in (added or {}).items():
                    entry = tarfile.TarInfo(path)
                    entry.size = len(content)
                    archive.addfile(entry, io.BytesIO(content))
        except BrokenPipeError:
            pass  # the call has finished
        except (OSError, tarfile.TarError) as error:
            failures.append(error)

    packer = threading.Thread(target=pack, name="pack", daemon=True)
    packer.start()
    with os.fdopen(read_end, "rb") as source:
        yield from chunks(source)
    packer.join()
    if failures:
        raise InvalidArgument(f"{root} cannot be packed: {failures[0]}")


def contents(root: Path, keep: set[str]) -> Iterator[str]:
    """The relative paths to pack, directories before what is in them, in a stable order. Raises OSError."""
    ignored = Ignored(read_ignore_file(root, keep))

    def fail(error: OSError) -> None:
        raise error

    def is_entered(path: str) -> bool:
        """Whether there may be something to pack in a directory. A `!` pattern or `keep` may name a file in an ignored one."""
        return not ignored.covers(path) or ignored.has_exceptions or any(kept.startswith(f"{path}/") for kept in keep)

    for directory, names, files in os.walk(root, onerror=fail):
        here = Path(directory).relative_to(root)
        for name in sorted([*files, *names]):
            path = str(here / name)
            if not ignored.covers(path) or path in keep:
                yield path
        names[:] = sorted(name for name in names if is_entered(str(here / name)))


def read_ignore_file(root: Path, build_files: Iterable[str]) -> list[str]:
    """The patterns of `BUILDFILE.dockerignore`, else those of the directory."""
    for name in (*(f"{file}.dockerignore" for file in build_files), *IGNORE_FILES):
        if (root / name).is_file():
            lines = (root / name).read_text("utf-8-sig", errors="replace").splitlines()
            return [line.strip() for line in lines if line.strip() and not line.strip().startswith("#")]
    return []
