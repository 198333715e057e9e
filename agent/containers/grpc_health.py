"""One call of gRPC's standard health protocol: https://grpc.io/docs/guides/health-checking/

A channel of `grpcio` cannot take a socket from a container's network namespace, so the call is made with `h2c`.
The request has only the service's name and the response only a status, each as field 1. So protobuf's wrapper types have
the same encoding as the protocol's own messages.
"""

import socket
from contextlib import suppress
from urllib.parse import unquote

from google.protobuf.message import DecodeError
from google.protobuf.wrappers_pb2 import Int32Value, StringValue
from grpc import StatusCode
from h2.events import DataReceived, ResponseReceived, TrailersReceived

from agent.containers import h2c

_SERVICE = "grpc.health.v1.Health"
_HEADERS = (("content-type", "application/grpc"), ("te", "trailers"))
_SERVING = 1
_STATUSES = {0: "UNKNOWN", _SERVING: "SERVING", 2: "NOT_SERVING", 3: "SERVICE_UNKNOWN"}
_CODES = {b"%d" % code.value[0]: code for code in StatusCode}
_PREFIX = 5  # bytes before each message: a flag for compression, and the length


async def check_health(connection: socket.socket, host: str, service: str) -> tuple[bool, str]:
    """Whether the service is SERVING, and the answer in words. An empty name means the whole server. Raises OSError."""
    question = _framed(StringValue(value=service).SerializeToString())
    headers, body = dict[bytes, bytes](), b""
    async for event in h2c.request(connection, host, f"/{_SERVICE}/Check", _HEADERS, question):
        if isinstance(event, ResponseReceived | TrailersReceived):
            headers.update(event.headers)
        elif isinstance(event, DataReceived):
            body += event.data
    match _CODES.get(headers.get(b"grpc-status", b"")):
        case None:
            return False, "no gRPC response; the check needs gRPC without TLS"
        case StatusCode.OK:
            return _verdict(body)
        case StatusCode.UNIMPLEMENTED:
            return False, f"the server lacks the service {_SERVICE}; add it, or check only the port"
        case StatusCode.NOT_FOUND:
            return False, f'the health service has no status for "{service}"'
        case code:
            return False, f"gRPC error {code.name}: {unquote(headers.get(b'grpc-message', b''))}".removesuffix(": ")


def _framed(message: bytes) -> bytes:
    return len(message).to_bytes(_PREFIX) + message


def _verdict(body: bytes) -> tuple[bool, str]:
    if body == _framed(message := body[_PREFIX:]):
        with suppress(DecodeError):
            status = Int32Value.FromString(message).value
            return status == _SERVING, f"gRPC health status {_STATUSES.get(status, status)}"
    return False, "the gRPC response has no health status"
