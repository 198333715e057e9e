"""Builds on a node of feature level 4 or less, which gets the whole context as one archive (`Images.Build`).

Such a node would ignore the options that it does not know, so they are refused here.
"""

from __future__ import annotations

import io
import os
import tarfile
import threading
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import TYPE_CHECKING

from swarm.basics.errors import FailedPrecondition, InvalidArgument, SwarmError
from swarm.v1 import node_pb2 as node
from swarm.v1.builds_pb2 import BuildOptions, BuildResult
from swarm.v1.control_pb2 import ListRequest

from orchestrator.cli.builds.inputs import IMAGE
from orchestrator.cli.images.transfers import CHUNK, TRANSFER_TIMEOUT, chunks, registry_auth
from orchestrator.client.builds.directories import Directory
from orchestrator.client.builds.solving import Offer

if TYPE_CHECKING:
    from swarm.v1.node_pb2_grpc import ImagesStub

    from orchestrator.client.caller import Caller
    from orchestrator.client.session import Session

INLINE = ".dockerfile-inline"  # the name in the archive of a Dockerfile that is not in the context


def build_from_archive(
    client: Session, images: Caller[ImagesStub], options: BuildOptions, offer: Offer, show: Callable[[str], None]
) -> BuildResult:
    """Raises SwarmError."""
    _check_options(client, options, offer)
    wanted = node.BuildRequest.Options(
        tags=options.tags,
        file=options.file,
        build_args=options.build_args,
        target=options.target,
        no_cache=options.no_cache,
        push=options.push,
        labels=options.labels,
        registry_auth={tag: registry_auth(client, tag, None) for tag in options.tags if options.push},
        nameless=True,
        pull=options.pull,
        hosts=options.hosts,
        secrets=offer.secrets,
        images={name: source.removeprefix(IMAGE) for name, source in options.contexts.items() if name},
        network=options.network,
    )
    archive = offer.archive
    if "" in offer.directories:
        directory = offer.directories[""]
        wanted.file = _name_in_archive(directory, options)
        archive = packed(directory, {wanted.file: options.dockerfile})

    def requests() -> Iterator[node.BuildRequest]:
        yield node.BuildRequest(options=wanted)
        for chunk in archive:
            yield node.BuildRequest(context=chunk)

    result = BuildResult()
    for response in images.send_stream(lambda stub: stub.Build, requests(), timeout=TRANSFER_TIMEOUT):
        if response.line:
            show(response.line)
        if response.image_id or response.reference:
            result.image_id, result.reference = response.image_id, response.reference
            if response.line:  # only the message of a push has the digest in the registry
                result.digest = result.digest or response.digest
    return result


def _check_options(client: Session, options: BuildOptions, offer: Offer) -> None:
    others = [source for name, source in options.contexts.items() if name]
    used: dict[str, object] = {
        "a URL as the context": not options.contexts[""].startswith(("client:", "archive:")),
        "--build-context with a directory or URL": not all(source.startswith(IMAGE) for source in others),
        "--no-cache-filter": options.no_cache_stages,
        "--output": options.output,
        "--platform": options.platform,
        "--shm-size": options.shm_size_bytes,
        "--ssh": offer.ssh_agents,
        "--ulimit": options.ulimits,
    }
    since_level_4 = {
        "--add-host": options.hosts,
        "--build-context": others,
        "--network": options.network,
        "--pull": options.pull,
        "--secret": offer.secrets,
    }
    if any(since_level_4.values()) and not _is_level_4(client):
        used |= since_level_4
    if refused := [name for name, value in used.items() if value]:
        raise FailedPrecondition(
            f"the node that builds runs an older version, which does not have {', '.join(refused)}; "
            "update it, or build without that"
        )


def _is_level_4(client: Session) -> bool:
    if client.has_daemon:
        return all(state.HasField("default_registry") for state in client.states())
    nodes = client.control().call(lambda stub: stub.ListNodes, ListRequest()).nodes  # any of them may build
    return all(each.description.feature_level >= 4 for each in nodes)


def _name_in_archive(directory: Directory | None, options: BuildOptions) -> str:
    """The Dockerfile keeps its name if it is a file of the context, so that the node finds its ignore file."""
    if directory is not None:
        root = directory.root.resolve()
        for path in ((root / options.file).resolve(), Path(options.file).resolve()):
            if path.is_relative_to(root) and path.is_file() and path.read_bytes() == options.dockerfile:
                return str(path.relative_to(root))
    return INLINE


def packed(directory: Directory | None, needed: Mapping[str, bytes]) -> Iterator[bytes]:
    """The context as tar, in chunks. The `needed` files are added if it lacks or ignores them. Raises InvalidArgument.

    A thread packs it into a pipe while it is being sent, so it is never completely in memory."""
    read_end, write_end = os.pipe()
    failures: list[Exception] = []

    def pack() -> None:
        missing = dict(needed)
        with os.fdopen(write_end, "wb", buffering=0) as sink:
            try:
                with tarfile.open(fileobj=sink, mode="w|", bufsize=CHUNK) as archive:
                    if directory is not None:
                        for path, _ in directory.entries(["."]):
                            archive.add(directory.root / path, arcname=path, recursive=False)
                            missing.pop(path, None)
                    for path, content in missing.items():
                        entry = tarfile.TarInfo(path)
                        entry.size = len(content)
                        archive.addfile(entry, io.BytesIO(content))
            except (OSError, tarfile.TarError, SwarmError) as error:  # also if the call has ended and closed the pipe
                failures.append(error)

    packer = threading.Thread(target=pack, name="pack", daemon=True)
    packer.start()
    with os.fdopen(read_end, "rb") as source:
        yield from chunks(source)
    packer.join()
    if failures:
        raise InvalidArgument(f"the build context cannot be packed: {failures[0]}")
