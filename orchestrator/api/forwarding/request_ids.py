"""Computes the ids under which the store remembers writes. A repeated write changes nothing and returns the first response.

Clients choose their request ids freely. If the store used these ids directly, a caller could guess the id of another caller
and get its response, for example another node's certificate. So the stored id is a hash of the method, the caller and the whole
request. Only the same caller with the same request gets the response again.
"""

import hashlib

from google.protobuf.message import Message
from swarm.basics.errors import InvalidArgument
from swarm.identity.peers import Peer

MAX_REQUEST_ID = 128  # characters


def remembered_id(method: str, caller: Peer, request: Message) -> str:
    """The stored id for a request that has a field `request_id`. Empty if the client left this field empty.

    Raises InvalidArgument if the client's id is too long.
    """
    chosen: str = getattr(request, "request_id")  # noqa: B009 – not every message has it
    if len(chosen) > MAX_REQUEST_ID:
        raise InvalidArgument(f"request_id: at most {MAX_REQUEST_ID} characters are allowed")
    if not chosen:
        return ""
    written = "\0".join((method, caller.role.value, caller.name, "")).encode()
    return hashlib.sha256(written + request.SerializeToString(deterministic=True)).hexdigest()
