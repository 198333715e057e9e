"""Packs Raft messages into frames far below gRPC's size limit, and unpacks them. Nothing is unpickled."""

from collections.abc import Iterator

from google.protobuf.message import DecodeError
from swarm.basics.errors import InvalidArgument
from swarm.v1 import raft_pb2 as pb

FRAME_BYTES = 1 << 20
BUNDLE_MESSAGES = 64
RESPONSE_KINDS = ("vote", "append_response")  # these kinds of messages go back on the requester's stream
_MAX_BATCH_BYTES = 64 << 20  # of one message or bundle; a larger one is refused


def frames(messages: list[pb.RaftMessage]) -> Iterator[pb.RaftFrame]:
    """Serialises the messages together, and cuts the result into frames of at most FRAME_BYTES."""
    data = pb.RaftBatch(messages=messages).SerializeToString()
    for start in range(0, len(data), FRAME_BYTES):
        end = start + FRAME_BYTES
        yield pb.RaftFrame(fragment=data[start:end], more=end < len(data))


class MessageReassembler:
    """Puts frames back together into messages."""

    def __init__(self) -> None:
        self._fragments: list[bytes] = []
        self._size = 0

    def add(self, frame: pb.RaftFrame) -> list[pb.RaftMessage]:
        """Returns the messages that this frame completes. Raises InvalidArgument if they are too long or malformed."""
        self._fragments.append(frame.fragment)
        self._size += len(frame.fragment)
        if self._size > _MAX_BATCH_BYTES:
            raise InvalidArgument(f"refused a Raft message of more than {_MAX_BATCH_BYTES} bytes from another manager")
        if frame.more:
            return []
        data = self._fragments[0] if len(self._fragments) == 1 else b"".join(self._fragments)
        self._fragments, self._size = [], 0
        try:
            return list(pb.RaftBatch.FromString(data).messages)
        except DecodeError as error:
            raise InvalidArgument(f"the data from another manager is not a valid Raft message: {error}") from error
