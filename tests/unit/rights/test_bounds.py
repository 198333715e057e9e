"""Each list and text of each request is bounded before its handler runs. New methods and fields are found automatically."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import grpc
import pytest
from google.protobuf import message_factory
from swarm.basics.errors import InvalidArgument
from swarm.basics.packing import packed
from swarm.identity.authorization import ALLOWED
from swarm.identity.peers import Role
from swarm.rpc import bounds
from swarm.specs.syntax.values import MAX_TEXT as MAX_ARGUMENT
from swarm.v1 import control_pb2 as control
from swarm.v1.builds_pb2 import BuildInput
from swarm.v1.containers_pb2 import LocalContainerSpec
from swarm.v1.copies_pb2 import FilePatch
from swarm.v1.overview_pb2 import ForecastRequest
from swarm.v1.sources_pb2 import SourceSpec

from agent.volumes.blocks.changes import MAX_RANGES
from tests.support.managers.guarded_server import serving
from tests.support.managers.marked_world import METHODS

CALLERS = (Role.ADMIN, Role.LOCAL, Role.WORKER, Role.ANONYMOUS)
SESSION = "/swarm.v1.Dispatcher/Session"  # has a rate limit in bytes, and `dispatcher.sessions.reports`
BOUNDED = sorted(method for method, roles in ALLOWED.items() if roles & set(CALLERS) and method != SESSION)


def is_map(field: Any) -> bool:
    return field.message_type is not None and field.message_type.GetOptions().map_entry


def paths(message: Any, seen: set[Any]) -> Iterator[tuple[Any, ...]]:
    """The fields that lead to each list and text. It visits each type once."""
    if message in seen or message.full_name == "google.protobuf.Any":
        return
    seen.add(message)
    for field in message.fields:
        if field.is_repeated or field.type == field.TYPE_STRING:
            yield (field,)
        if field.message_type and not is_map(field):
            yield from ((field, *rest) for rest in paths(field.message_type, seen))


def too_large(path: tuple[Any, ...]) -> Iterator[Any]:
    """Requests that exceed each bound of the last field."""
    field = path[-1]
    text = "x" * ((bounds.MAX_LONG_TEXT if field.name in bounds.LONG_TEXTS else bounds.MAX_TEXT) + 1)
    key, value = field.message_type.fields if is_map(field) else (None, field)
    sample = {value.TYPE_STRING: "", value.TYPE_BYTES: b"", value.TYPE_MESSAGE: {}}.get(value.type, 0)
    values: list[Any] = []
    if key is not None:
        keys = range(bounds.MAX_ENTRIES + 1)
        values += (
            [dict.fromkeys(map(str, keys), sample), {text: sample}]
            if key.type == key.TYPE_STRING
            else [dict.fromkeys(keys, sample)]
        )
        values += [{"": text}] * (sample == "" and key.type == key.TYPE_STRING)
    elif field.is_repeated:
        values += [[sample] * (bounds.MAX_ENTRIES + 1), *[[text]] * (sample == "")]
    else:
        values.append(text)
    for each in values:
        fields = {field.name: each}
        for outer in reversed(path[:-1]):
            fields = {outer.name: [fields] if outer.is_repeated else fields}
        yield message_factory.GetMessageClass(path[0].containing_type)(**fields)


@pytest.fixture
def small(monkeypatch: pytest.MonkeyPatch) -> None:
    for name, value in (("MAX_ENTRIES", 3), ("MAX_LONG_LIST", 3), ("MAX_TEXT", 5), ("MAX_LONG_TEXT", 9)):
        monkeypatch.setattr(bounds, name, value)


@pytest.mark.usefixtures("small")
async def test_each_list_and_text_of_each_message_is_bounded() -> None:
    seen: set[Any] = set()
    found = [path for method in BOUNDED for path in paths(METHODS[method].input_type, seen)]
    assert len(found) > 500
    for path in found:
        for request in too_large(path):
            with pytest.raises(InvalidArgument, match=r"\.".join(field.name for field in path) + ": it has"):
                await bounds.check_bounds(request)


@pytest.mark.slow
@pytest.mark.usefixtures("small")
async def test_no_handler_gets_a_request_that_is_too_large(tmp_path: Path) -> None:
    async with serving(tmp_path) as served:
        for method in BOUNDED:
            if (path := next(paths(METHODS[method].input_type, set()), None)) is None:
                continue
            role = next(each for each in CALLERS if each in ALLOWED[method])
            earlier = [b""] * METHODS[method].client_streaming
            with pytest.raises(grpc.aio.AioRpcError) as refused:
                await served.call(role, method, *earlier, next(too_large(path)).SerializeToString())
            assert (refused.value.code(), served.handled) == (grpc.StatusCode.INVALID_ARGUMENT, []), method


@pytest.mark.parametrize(
    ("made", "said"),
    [
        (lambda: ForecastRequest(without=["zone=a"] * 50_000), "without: it has 50000 entries"),
        (lambda: control.DeployStackRequest(policy={"prove_backups": "0," * 50_000}), "policy.prove_backups: it has"),
        (lambda: control.CreateObjectRequest(spec=packed(SourceSpec(url="x" * 5000))), "spec.url: it has"),
        (lambda: control.CreateObjectRequest(spec=packed(packed(SourceSpec()))), "cannot have another one"),
        (lambda: control.CheckStackRequest(services=[{"without_effect": [""] * 9000}] * 30), "entries together"),
    ],
)
async def test_the_error_names_the_field(made: Any, said: str) -> None:
    with pytest.raises(InvalidArgument, match=said):
        await bounds.check_bounds(made())


@pytest.mark.slow
async def test_large_requests_of_ordinary_use_pass() -> None:
    argument, ports = "x" * MAX_ARGUMENT, [{"protocol": "tcp"}] * 65_536
    container = {"args": [argument], "command": [argument], "env": [argument], "health": {"test": [argument]}}
    for request in (
        control.CreateServiceRequest(spec={"labels": {"a": "x" * 60_000}, "task": {"container": container}}),
        control.CreateObjectRequest(
            spec=packed(SourceSpec(ca_pem="x" * 300_000, known_hosts=argument, password=argument))
        ),
        LocalContainerSpec(ports=ports, exposed=["80/tcp"] * 65_536, document="x" * 500_000),
        FilePatch(holes=range(2 * MAX_RANGES + 2)),
        BuildInput(files={"entries": [{"path": b"a"}] * 70_000}),
    ):
        await bounds.check_bounds(request)
