"""Sends one image to one node, and shows which of its layers the node had."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from typing import TYPE_CHECKING

from swarm.rpc.frames import compressed
from swarm.v1.image_uploads_pb2 import FindLayersRequest, UploadRequest

from orchestrator.cli.formatting import output
from orchestrator.cli.images import TRANSFER_TIMEOUT
from orchestrator.cli.pushing.archive import Archive, SavedImage
from orchestrator.wording import words

if TYPE_CHECKING:
    from swarm.v1.node_pb2_grpc import ImagesStub

    from orchestrator.client.caller import Caller


FIND_TIMEOUT = 60.0  # seconds
_ERASE_LINE = "\r\x1b[K"


def upload(node: Caller[ImagesStub], archive: Archive, image: SavedImage, *, quiet: bool) -> None:
    """Returns when the node has stored the image, without a name. Raises SwarmError."""
    missing = node.call(lambda stub: stub.FindLayers, FindLayersRequest(config=image.config), timeout=FIND_TIMEOUT)
    is_live = not quiet and output.is_terminal(sys.stderr)

    def show(text: str) -> None:
        if is_live:
            sys.stderr.write(f"{_ERASE_LINE}{text}")
            sys.stderr.flush()

    def requests() -> Iterator[UploadRequest]:
        yield UploadRequest(config=image.config)
        for diff_id in dict.fromkeys(image.details.diff_ids):
            outcome = "Layer already exists"
            if diff_id in missing.missing:
                size = sent = 0
                for part in archive.layer(image, diff_id):
                    frame = compressed(part)
                    yield UploadRequest(layer=UploadRequest.LayerPart(diff_id=diff_id, frame=frame))
                    size, sent = size + len(part), sent + len(frame)
                    show(f"{words.short_id(diff_id)}: Sending {words.size(size)}")
                show("")
                outcome = f"Sent {words.size(size)} ({words.size(sent)} compressed)"
            if not quiet:
                output.note(f"{words.short_id(diff_id)}: {outcome}")

    try:
        for _ in node.send_stream(lambda stub: stub.Upload, requests(), timeout=TRANSFER_TIMEOUT):
            pass
    finally:
        show("")
