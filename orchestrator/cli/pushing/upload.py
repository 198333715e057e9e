"""Sends one image to one node, and shows which of its layers the node had."""

from collections.abc import Callable, Iterator

from swarm.rpc.frames import compressed
from swarm.v1.image_uploads_pb2 import FindLayersRequest, UploadRequest
lazy from swarm.v1.node_pb2_grpc import ImagesStub

from orchestrator.cli.formatting import output
from orchestrator.cli.images.transfers import TRANSFER_TIMEOUT
from orchestrator.cli.pushing.archive import Archive, SavedImage
from orchestrator.wording import words
lazy from orchestrator.client.caller import Caller

FIND_TIMEOUT = 60.0  # seconds


def upload(node: Caller[ImagesStub], archive: Archive, image: SavedImage, *, quiet: bool) -> None:
    """Returns when the node has stored the image, without a name. Raises SwarmError."""
    missing = node.call(lambda stub: stub.FindLayers, FindLayersRequest(config=image.config), timeout=FIND_TIMEOUT)

    def requests(show: Callable[[str], None]) -> Iterator[UploadRequest]:
        yield UploadRequest(config=image.config, kept_bytes=missing.kept_bytes)
        for diff_id in dict.fromkeys(image.details.diff_ids):
            outcome = "Layer already exists"
            if diff_id in missing.missing:
                size, sent, kept = 0, 0, missing.kept_bytes.get(diff_id, 0)
                for part in archive.layer(image, diff_id):
                    if new := part[max(0, kept - size) :]:
                        frame = compressed(new)
                        yield UploadRequest(layer=UploadRequest.LayerPart(diff_id=diff_id, frame=frame))
                        sent += len(frame)
                    size += len(part)
                    show(f"{words.short_id(diff_id)}: Sending {words.size(size)}")
                show("")
                outcome = f"Sent {words.size(size)} ({words.size(sent)} compressed)"
                if kept:
                    outcome += f"; the node had {words.size(kept)} from an interrupted push"
            if not quiet:
                output.note(f"{words.short_id(diff_id)}: {outcome}")

    with output.live_line(quiet=quiet) as show:
        for _ in node.send_stream(lambda stub: stub.Upload, requests(show), timeout=TRANSFER_TIMEOUT):
            pass
