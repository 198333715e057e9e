"""Packs messages into `google.protobuf.Any`. This carries objects for which the outer message has no field of its
own."""

from functools import cache
from importlib import import_module
from pathlib import Path

from google.protobuf import descriptor_pool, message_factory
from google.protobuf.any_pb2 import Any
from google.protobuf.descriptor import Descriptor
from google.protobuf.message import DecodeError, Message

from swarm import v1


def packed(message: Message) -> Any:
    """Packs a message. Equal messages always give equal bytes."""
    carrier = Any()
    carrier.Pack(message, deterministic=True)
    return carrier


def unpacked(carrier: Any) -> Message | None:
    """The message inside; None if this program does not know its type."""
    if (descriptor := _loaded_type(carrier.TypeName())) is None:
        _load_all_types()
        if (descriptor := _loaded_type(carrier.TypeName())) is None:
            return None
    message = message_factory.GetMessageClass(descriptor)()
    carrier.Unpack(message)
    return message


def _loaded_type(name: str) -> Descriptor | None:
    try:
        found: Descriptor = descriptor_pool.Default().FindMessageTypeByName(name)
    except KeyError:
        return None
    return found


@cache
def _load_all_types() -> None:
    """protobuf knows a type only if its module is loaded, and a lazy import does not load it."""
    for path in Path(v1.__file__).parent.glob("*_pb2.py"):
        import_module(f"{v1.__name__}.{path.stem}")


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
