"""Bounds each list and text of a request, before its handler sees it.

gRPC limits only the size of a message, and 4 MiB hold a million entries. The bounds here are far above ordinary use, and apply
to every field, so a new one needs no code. The checks of each kind of object have stricter limits. Fields of bytes are data,
which only the size of the message limits.
"""

from collections.abc import Iterable, Iterator
from contextlib import suppress
from functools import cache
from itertools import islice
from typing import Any

from google.protobuf import any_pb2
from google.protobuf.message import DecodeError, Message

from swarm.basics.errors import InvalidArgument
from swarm.basics.packing import parsed_request, unpacked
from swarm.identity.authorization import Action, allowed
from swarm.identity.peers import Peer
from swarm.rpc.large import off_loop

MAX_ENTRIES = 10_000  # of one list or map
MAX_LONG_LIST = 250_000
LONG_LISTS = frozenset(("ports", "exposed", "entries", "parts", "holes"))  # ranges of ports, and files
MAX_ALL_ENTRIES = 200_000  # of all lists that can have texts or further lists, because those can be nested
MAX_TEXT = 4096  # characters: names, ids, paths, addresses, schedules
MAX_LONG_TEXT = 1 << 20
ON_LOOP = 2000  # values of a request that the event loop checks; a thread checks the others
# The names of the fields that may have long texts, in any message.
LONG_TEXTS = frozenset((
    "args", "arguments", "command", "check_command", "entrypoint", "test", "changes", "address_command",  # scripts
    "env", "environment", "variables", "build_args", "labels", "options", "driver_options", "settings", "attributes",
    "security_options", "value", "label_text", "without_effect", "document", "config",  # settings
    "ca_pem", "known_hosts", "ssh_key", "password", "keys", "trusted_root", "registry_auth", "logins",
    "token", "job_token", "code", "device_code", "client_secret", "device_client_secret", "encrypted",  # credentials
    "message", "error", "reason", "problem", "action", "grep",
))  # fmt: skip


async def check_request(caller: Peer, method: str, request: Message | bytes) -> None:
    """Raises InvalidArgument if a request exceeds the bounds. Managers have none, because they send the swarm's own state."""
    if not allowed(caller, Action.ACT_AS_MANAGER) and (message := parsed_request(method, request)) is not None:
        await check_bounds(message)


async def check_bounds(request: Message) -> None:
    """Raises InvalidArgument if a request exceeds the bounds.

    The number of values decides about the thread, because a chunk of data is large but quick."""
    steps = _check_values(request)
    if len(list(islice(steps, ON_LOOP))) == ON_LOOP:
        await off_loop(lambda: list(steps))


def _check_values(request: Message) -> Iterator[None]:  # noqa: C901
    """Yields after each value."""
    left, waiting = MAX_ALL_ENTRIES, [(request, "", False)]
    while waiting:
        message, path, is_packed = waiting.pop()
        if isinstance(message, any_pb2.Any):
            if is_packed:  # each level would copy all the bytes
                raise InvalidArgument(f"{path[:-1]}: a packed message cannot have another one")
            with suppress(DecodeError):  # the handler reports it
                if (inner := unpacked(message)) is not None:
                    waiting.append((inner, path, True))
            continue
        for field, value in message.ListFields():
            name = path + field.name
            if field.is_repeated:
                _check(name, len(value), MAX_LONG_LIST if field.name in LONG_LISTS else MAX_ENTRIES, "entries")
                if _is_unbounded(field) and (left := left - len(value)) < 0:
                    raise InvalidArgument(
                        f"the request's lists have more than {MAX_ALL_ENTRIES} entries together; split it"
                    )
            for each in _values(field, value):
                if isinstance(each, Message):
                    waiting.append((each, f"{name}.", is_packed))
                elif isinstance(each, str):
                    _check(name, len(each), MAX_LONG_TEXT if field.name in LONG_TEXTS else MAX_TEXT, "characters")
                yield


def _check(name: str, size: int, most: int, unit: str) -> None:
    """Raises InvalidArgument if `size` exceeds `most`.

    The error does not name the bound, because the field's own limit may be lower."""
    if size > most:
        raise InvalidArgument(f"{name}: it has {size} {unit}, which is far too many; give fewer")


def _values(field: Any, value: Any) -> Iterable[object]:
    """The values of a field that may hold a list or a text, with the keys of a map."""
    if not _is_unbounded(field):
        return ()  # the files of a build context are many
    if field.message_type is not None and field.message_type.GetOptions().map_entry:
        return (*value, *value.values())
    return value if field.is_repeated else (value,)


@cache
def _is_unbounded(field: Any) -> bool:
    """Whether a value of the field can have a text, a list or a further message."""
    if field.message_type is None:
        return bool(field.type == field.TYPE_STRING)
    return any(
        each.is_repeated or each.message_type or each.type == each.TYPE_STRING for each in field.message_type.fields
    )
