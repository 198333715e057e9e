"""A new kind of object needs nothing but its declaration: `tests/support/widget.py` adds one to everything generic."""

import asyncio
import json
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
import typer
from swarm.basics.errors import (
    AlreadyExists,
    Conflict,
    FailedPrecondition,
    InUse,
    InvalidArgument,
    NotFound,
    PermissionDenied,
    Unavailable,
)
from swarm.basics.packing import packed
from swarm.identity.authorization import ActionTarget, authorize
from swarm.identity.peers import Peer, Role
from swarm.rules.feature_levels import SUPPORTED
from swarm.v1 import control_pb2 as control
from swarm.v1 import dispatcher_pb2 as dispatcher
from swarm.v1 import types_pb2 as types
from swarm.v1.types_pb2 import Cluster, ClusterSpec

from agent.session.mirror import Mirror
from agent.session.mirror_file import MirrorFile
from agent.session.objects import NamedObjects
from orchestrator.cli import completion, main
from orchestrator.core.store import Create, Remove, Store, Transactions, Update, copy_of, kinds
from tests.support import widget
from tests.support.clock import ManualClock
from tests.support.consensus import LocalConsensus
from tests.support.managers.api import ServedApi, web
from tests.support.waiting import idle
from tests.support.widget import WIDGET, Widget, WidgetSpec


@pytest.fixture(autouse=True)
def _declared() -> Iterator[None]:
    with widget.declared():
        yield


class Bench:
    """A store whose managers write the feature level `level`."""

    def __init__(self) -> None:
        self.store = Store()
        log = LocalConsensus(self.store)
        self.commit = Transactions(log, self.store, proposer="m1", clock=ManualClock()).commit

    async def start(self, level: int = SUPPORTED) -> Bench:
        await self.commit([Create(Cluster(id="c1", feature_level=level))])
        return self


def wheel(id_: str = "w1", name: str = "wheel", **spec: Any) -> Any:
    return Widget(id=id_, spec=WidgetSpec(name=name, **spec))


# --------------------------------------------------------------------------------------------------------------- store


async def test_widgets_are_created_changed_and_removed() -> None:
    bench = await Bench().start()
    created = (await bench.commit([Create(wheel(colour="red"))])).objects[0]
    changed: Any = copy_of(created)
    changed.spec.colour = "blue"
    await bench.commit([Update(changed)])
    table = bench.store.snapshot().table(WIDGET)
    assert [stored.spec.colour for stored in table] == ["blue"]
    assert table.by_name("wheel") is table["w1"]
    with pytest.raises(Conflict, match="widget w1 changed in the meantime"):
        await bench.commit([Update(changed)])
    await bench.commit([Remove(WIDGET, "w1")])
    assert bench.store.snapshot().get(WIDGET, "w1") is None


async def test_names_of_widgets_are_unique() -> None:
    bench = await Bench().start()
    await bench.commit([Create(wheel("w1"))])
    with pytest.raises(AlreadyExists, match='widget "wheel" exists already'):
        await bench.commit([Create(wheel("w2"))])


async def test_widgets_survive_a_snapshot() -> None:
    bench = await Bench().start()
    await bench.commit([Create(wheel(labels={"b": "2", "a": "1"}))], request_id="r1")
    restored = Store()
    restored.restore(bench.store.snapshot().index, bench.store.capture()())
    assert restored.snapshot().get(WIDGET, "w1") == bench.store.snapshot().get(WIDGET, "w1")
    assert restored.written_by("r1") == ((WIDGET, "w1"),)


async def test_a_watch_reports_widgets() -> None:
    bench = await Bench().start()
    _, watch = bench.store.watch()
    await bench.commit([Create(wheel())])
    (change,) = (await watch.next()).changes or ()
    assert (change.kind, change.id, change.old) == (WIDGET, "w1", None)


async def test_widgets_wait_until_every_manager_can_read_them() -> None:
    """The leader refuses the entry: a manager of the previous version would stop at it."""
    bench = await Bench().start(WIDGET.since - 1)
    before = bench.store.snapshot().index
    with pytest.raises(
        FailedPrecondition, match=rf"a widget cannot be written yet: it needs feature level {SUPPORTED}.*--finish"
    ):
        await bench.commit([Create(wheel())])
    assert bench.store.snapshot().index == before, "nothing reached the log"


def test_every_kind_can_be_written_by_this_version() -> None:
    assert {kind.name for kind in kinds.KINDS.values() if kind.since > SUPPORTED} == set()


# --------------------------------------------------------------------------------------- API and command line, together


@pytest.fixture
def managers(tmp_path: Path) -> Iterator[ServedApi]:
    with ServedApi(tmp_path / "control.sock") as made:
        yield made


@pytest.fixture
def swarmctl(managers: ServedApi, capsys: pytest.CaptureFixture[str]) -> Callable[..., str]:
    """Runs a command line that must succeed, and returns what it printed."""

    def run(*words: str) -> str:
        capsys.readouterr()
        code = main.run(["--host", managers.host, "widget", *words])
        captured = capsys.readouterr()
        assert code == 0, captured.err
        return captured.out

    return run


def test_the_usual_commands_work_on_widgets(swarmctl: Callable[..., str]) -> None:
    wheel = swarmctl("create", "--label", "a=b", "wheel").strip()
    gear = swarmctl("create", "--colour", "blue", "gear").strip()
    assert [line.split()[:3] for line in swarmctl("ls").splitlines()] == [
        ["ID", "NAME", "COLOUR"],
        [gear[:12], "gear", "blue"],
        [wheel[:12], "wheel", "red"],
    ]
    for flag in ("label=a", "label=a=b", "name=wh", f"id={wheel}", "colour=red"):
        assert swarmctl("ls", "-q", "--no-trunc", "--filter", flag).split() == [wheel]
    assert swarmctl("update", "--colour", "green", "--label-rm", "a", "--label-add", "c=d", "wheel") == "wheel\n"
    (shown,) = json.loads(swarmctl("inspect", wheel[:10]))
    assert (shown["id"], shown["spec"]["colour"], shown["spec"]["labels"]) == (wheel, "green", {"c": "d"})
    assert "Colour:              green" in swarmctl("inspect", "--pretty", "wheel").splitlines()
    assert swarmctl("rm", "wheel", "gear") == "wheel\ngear\n"
    assert swarmctl("ls", "-q") == ""


def test_no_answer_shows_a_hidden_field_and_no_update_loses_it(
    managers: ServedApi, swarmctl: Callable[..., str]
) -> None:
    id_ = swarmctl("create", "--recipe", "sesame", "wheel").strip()
    swarmctl("update", "--colour", "blue", "wheel")
    get = managers.call("GetObject", control.GetRequest(kind="widget", reference="wheel"))
    list_ = managers.call("ListObjects", control.ListRequest(kind="widget"))
    assert b"blue" in get.SerializeToString() and b"blue" in list_.SerializeToString()
    assert b"sesame" not in get.SerializeToString() + list_.SerializeToString()
    assert managers.api.snapshot.table(WIDGET)[id_].spec.recipe == b"sesame"


def test_a_widget_that_a_service_names_stays(managers: ServedApi, swarmctl: Callable[..., str]) -> None:
    id_ = swarmctl("create", "wheel").strip()
    spec = web()
    spec.task.container.labels["widget"] = "wheel"
    managers.call("CreateService", control.CreateServiceRequest(spec=spec, no_resolve_image=True))
    (service,) = managers.api.snapshot.services
    assert service.spec.task.container.labels["widget-id"] == id_
    with pytest.raises(InUse, match='widget "wheel" is used by service "web"; remove or update that first'):
        managers.call("RemoveObject", control.RemoveRequest(kind="widget", reference="wheel"))
    assert swarmctl("ls", "-q", "--no-trunc").split() == [id_]
    spec.name, spec.task.container.labels["widget"] = "other", "axle"
    with pytest.raises(NotFound, match='widget "axle" was not found'):
        managers.call("CreateService", control.CreateServiceRequest(spec=spec, no_resolve_image=True))


def test_a_service_cannot_return_to_a_widget_that_is_gone(managers: ServedApi, swarmctl: Callable[..., str]) -> None:
    swarmctl("create", "wheel")
    spec = web()
    spec.task.container.labels["widget"] = "wheel"
    request = control.CreateServiceRequest(spec=spec, no_resolve_image=True)
    version = managers.call("CreateService", request).service.meta.version
    managers.call(
        "UpdateService",
        control.UpdateServiceRequest(reference="web", spec=web(), version=version, no_resolve_image=True),
    )
    swarmctl("rm", "wheel")
    with pytest.raises(FailedPrecondition, match='previous version: widget "wheel" that it used was removed'):
        managers.call("UpdateService", control.UpdateServiceRequest(reference="web", rollback=True))


def test_names_of_widgets_are_completed(managers: ServedApi, swarmctl: Callable[..., str]) -> None:
    swarmctl("create", "wheel")
    swarmctl("create", "gear")
    context = typer.Context(typer.main.get_command(main.app))
    context.params = {"host": managers.host}
    assert completion.names_of("widget")(context, "wh") == ["wheel"]


def test_the_api_refuses_what_is_wrong_with_a_widget(managers: ServedApi, swarmctl: Callable[..., str]) -> None:
    def create(spec: Any) -> None:
        managers.call("CreateObject", control.CreateObjectRequest(kind="widget", spec=packed(spec)))

    swarmctl("create", "wheel")
    with pytest.raises(AlreadyExists, match='widget "wheel" exists already'):
        create(WidgetSpec(name="wheel", colour="red"))
    swarmctl("create", "n" * 64)
    with pytest.raises(InvalidArgument, match=r"name: .* at most 64 are allowed"):
        create(WidgetSpec(name="n" * 65, colour="red"))
    with pytest.raises(InvalidArgument, match="colour: a widget needs one"):
        create(WidgetSpec(name="axle"))
    with pytest.raises(InvalidArgument, match=r"a widget needs a WidgetSpec, not swarm\.v1\.ClusterSpec"):
        create(ClusterSpec(name="axle"))
    with pytest.raises(NotFound, match='widget "axle" was not found; `swarmctl widget ls`'):
        managers.call("GetObject", control.GetRequest(kind="widget", reference="axle"))
    with pytest.raises(InvalidArgument, match=r"'task' has no plain calls; the kinds that have are: .*widget"):
        managers.call("GetObject", control.GetRequest(kind="task", reference="axle"))
    with pytest.raises(Conflict, match='widget "wheel" changed since it was read'):
        spec = packed(WidgetSpec(name="wheel", colour="red"))
        managers.call("UpdateObject", control.UpdateObjectRequest(kind="widget", reference="wheel", spec=spec))


def test_viewers_may_only_look_at_widgets() -> None:
    viewer = Peer("v", Role.VIEWER, "c")
    authorize(viewer, "/swarm.v1.Control/ListObjects", ActionTarget("widget"))
    for method, kind in (("CreateObject", "widget"), ("ListObjects", "gadget")):
        with pytest.raises(PermissionDenied):
            authorize(viewer, f"/swarm.v1.Control/{method}", ActionTarget(kind))


# --------------------------------------------------------------------------------------------------------------- agent


def assigned(index: int, *widgets: Any, complete: bool = True) -> dispatcher.Assignments:
    """What a manager sends to a node whose tasks name these widgets."""
    message = dispatcher.Assignments(epoch=1, index=index, complete=complete)
    message.changes.add(task=types.Task(id="t1"))
    for one in widgets:
        message.changes.add(other=packed(one), memory_only=not WIDGET.on_disk)
    return message


async def test_an_agent_keeps_widgets_in_memory_only(tmp_path: Path) -> None:
    """After a restart they are missing until a manager sends them again."""
    path, mirror = tmp_path / "assignments", Mirror()
    file, objects = MirrorFile(path), NamedObjects()
    for message in (assigned(1, wheel("w1", recipe=b"sesame")), assigned(2, wheel("w2"), complete=False)):
        parts = mirror.receive(message)
        assert parts is not None
        file.write(file.entry(parts, mirror))
    objects.update(mirror)
    assert (await objects.get(Widget, "w1", 1.0)).spec.recipe == b"sesame"
    assert b"sesame" not in path.read_bytes() and b"wheel" not in path.read_bytes()

    restarted = MirrorFile(path).load()
    assert restarted is not None and (restarted.index, set(restarted.tasks)) == (2, {"t1"})
    objects = NamedObjects()
    objects.update(restarted)
    with pytest.raises(Unavailable, match="the widget w1 has not reached this node"):
        await objects.get(Widget, "w1", 0.01)
    waiting = asyncio.create_task(objects.get(Widget, "w1", 10.0))
    await idle()
    restarted.receive(assigned(2, wheel("w1")))
    objects.update(restarted)
    assert (await waiting).spec.name == "wheel"


def test_an_agent_forgets_a_widget_that_is_taken_away() -> None:
    mirror = Mirror()
    mirror.receive(assigned(1, wheel("w1")))
    removal = dispatcher.AssignedKey(kind=dispatcher.ASSIGNED_KIND_OTHER, key="swarm.v1.Widget/w1")
    mirror.receive(dispatcher.Assignments(epoch=1, index=2, removals=[removal]))
    assert mirror.find(Widget, "w1") is None
