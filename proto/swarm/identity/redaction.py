"""Hides passwords and the arguments of processes from callers who may not see them. Pure.

Every response passes `redacted`: in the gRPC servers (`swarm.rpc.servers`), also if it was forwarded or relayed, and in
Docker's API, which calls the local sockets for its clients. `_RULES` names the message types with sensitive fields. A rule
applies wherever its type occurs, so a new method needs no code here.

The settings of services and containers, such as their commands and environment variables, are not hidden: passwords of
programs belong in secrets. Fields that no caller sees, such as the data of secrets, are `Kind.hidden` in the store.

Docker's API applies the rules itself, because an older `swarmd` or manager behind the sockets would not know them.
"""

import json
import re
from collections.abc import Callable
from functools import cache
from typing import Any

from google.protobuf import descriptor_pool, message_factory
from google.protobuf.descriptor import Descriptor
from google.protobuf.message import Message

from swarm.basics.packing import unpacked
from swarm.identity.authorization import Action, allowed
from swarm.identity.peers import Peer

HIDDEN_PASSWORD = "********"
# A comma in a password is quoted for mount(8), or doubled for CIFS. A user name may end in %PASSWORD.
_PASSWORD = re.compile(
    r"""(?<![^,]) (\s*(?: (?:pass\w*|secret|key)= | user(?:name)?=[^,%]*% )) (?: "[^"]*" | ,, | [^,] )*""",
    re.IGNORECASE | re.VERBOSE,
)


def redacted(caller: Peer, method: str, response: Any) -> Any:
    """A response of `method` as `caller` may see it. It is a message, or the bytes of one.

    Never changes `response`, which may be an object of the store."""
    if allowed(caller, Action.SEE_SENSITIVE):
        return response
    is_serialized = isinstance(response, bytes)
    descriptor = _response_type(method) if is_serialized else response.DESCRIPTOR
    if not _is_sensitive(descriptor):
        return response
    copy = message_factory.GetMessageClass(descriptor).FromString(
        response if is_serialized else response.SerializeToString()
    )
    _hide(copy)
    return copy.SerializeToString() if is_serialized else copy


def program_of(command: str) -> str:
    """Only the program of a command line. Its arguments may contain passwords, which viewers and logs must not show."""
    return command.partition(" ")[0]


def action_without_arguments(action: str) -> str:
    """The action of an event. If a user ran a command (`exec_start: psql --password X`), this names only the program."""
    name, colon, command = action.partition(": ")
    return f"{name}{colon}{program_of(command)}" if name.startswith("exec_") else action


# ----------------------------------------------------------------------------------------------------------------- rules


def _hide_in_options(options: Any) -> Any:
    if "o" in options and isinstance(options["o"], str):
        options["o"] = _PASSWORD.sub(rf"\1{HIDDEN_PASSWORD}", options["o"])
    return options


def _hide_in_volume(spec: Any) -> None:
    """Hides the passwords in a volume's options. Any option of a plugin may be a password."""
    _hide_in_options(spec.options)
    if spec.driver not in ("", "local"):
        spec.options.update(dict.fromkeys(spec.options, HIDDEN_PASSWORD))


def _hide_in_object(fields: dict[str, Any]) -> Any:
    """Hides the passwords in a JSON object such as Docker's `DriverConfig`, whose keys may have any case."""
    if any(key.lower() == "name" and value not in (None, "", "local") for key, value in fields.items()):
        for key, value in fields.items():
            if key.lower() == "options" and isinstance(value, dict):
                fields[key] = dict.fromkeys(value, HIDDEN_PASSWORD)
    return _hide_in_options(fields)


def _hide_in_document(spec: Any) -> None:
    """The JSON that a Docker client sent repeats the options of the container's volumes."""
    try:
        spec.document = json.dumps(json.loads(spec.document, object_hook=_hide_in_object))
    except ValueError, RecursionError:  # usually there is none
        spec.document = ""


def _hide_in_event(event: Any) -> None:
    event.action = action_without_arguments(event.action)


def _hide_in_process(process: Any) -> None:
    process.command = program_of(process.command)


def _hide_in_packed(carrier: Any) -> None:
    inner = unpacked(carrier)
    if inner is None:  # a newer manager's type, whose sensitive fields are not known here
        carrier.ClearField("value")
    elif _is_sensitive(inner.DESCRIPTOR):
        _hide(inner)
        carrier.Pack(inner, deterministic=True)


_RULES: dict[str, Callable[[Any], object]] = {
    "swarm.v1.VolumeSpec": _hide_in_volume,
    "swarm.v1.LocalContainerSpec": _hide_in_document,
    "swarm.v1.Event": _hide_in_event,
    "swarm.v1.LocalEvent": _hide_in_event,
    "swarm.v1.TaskProcess": _hide_in_process,
    "google.protobuf.Any": _hide_in_packed,
}


# ------------------------------------------------------------------------------------------------- finding their messages


def _hide(message: Message) -> None:
    rule, single, repeated, maps = _plan(message.DESCRIPTOR)
    if rule:
        rule(message)
    for name in single:
        if message.HasField(name):
            _hide(getattr(message, name))
    for name in repeated:
        if parts := getattr(message, name):
            for part in parts.values() if name in maps else parts:
                _hide(part)


@cache
def _plan(descriptor: Descriptor) -> tuple[Callable[[Any], object] | None, list[str], list[str], set[str]]:
    """The type's rule, and its fields that lead to further rules: single ones, repeated ones, and which are maps."""
    inner = {
        each: each.message_type for each in descriptor.fields if each.message_type and _is_sensitive(each.message_type)
    }
    return (
        _RULES.get(descriptor.full_name),
        [each.name for each in inner if not each.is_repeated],
        [each.name for each in inner if each.is_repeated],
        {each.name for each, type_ in inner.items() if type_.GetOptions().map_entry},
    )


@cache
def _is_sensitive(start: Descriptor) -> bool:
    """Whether a rule applies to a message of this type, or to a message inside it."""
    found, waiting = {start}, [start]
    while waiting:
        inner = {field.message_type for field in waiting.pop().fields if field.message_type is not None} - found
        found |= inner
        waiting += inner
    return any(each.full_name in _RULES for each in found)


@cache
def _response_type(method: str) -> Descriptor:
    import swarm.v1.container_calls_pb2  # noqa: F401 – managers relay these calls without their stubs

    found: Descriptor = descriptor_pool.Default().FindMethodByName(method[1:].replace("/", ".")).output_type
    return found
