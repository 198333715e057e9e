"""Packs messages into `google.protobuf.Any`. This carries objects for which the outer message has no field of its
own."""

from google.protobuf import descriptor_pool, message_factory
from google.protobuf.any_pb2 import Any
from google.protobuf.message import DecodeError, Message


def packed(message: Message) -> Any:
    """Packs a message. Equal messages always give equal bytes."""
    carrier = Any()
    carrier.Pack(message, deterministic=True)
    return carrier


def unpacked(carrier: Any) -> Message | None:
    """The message inside; None if this program does not know its type."""
    try:
        descriptor = descriptor_pool.Default().FindMessageTypeByName(carrier.TypeName())
    except KeyError:
        return None
    message = message_factory.GetMessageClass(descriptor)()
    carrier.Unpack(message)
    return message


def parsed_request(method: str, request: Message | bytes | None) -> Message | None:
    """The request of a method as a message, or None if it is damaged. Managers forward and relay requests as bytes."""
    if not isinstance(request, bytes):
        return request
    import swarm.v1.container_calls_pb2  # noqa: F401 – managers relay these calls without their stubs

    descriptor = descriptor_pool.Default().FindMethodByName(method[1:].replace("/", ".")).input_type
    try:
        return message_factory.GetMessageClass(descriptor).FromString(request)
    except DecodeError:
        return None
