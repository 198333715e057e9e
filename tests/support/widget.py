"""A kind of object that exists only in tests. It is the example in docs/internals/extending.md.

This module contains everything that a new kind must declare. In the product, each part goes to its own module, which
the page names.
"""

import tempfile
from collections.abc import Iterator, MutableMapping
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Any

import typer
from google.protobuf import descriptor_pool, message_factory
from google.protobuf.descriptor_pb2 import FileDescriptorSet
from grpc_tools import protoc
from swarm.basics.errors import InvalidArgument
from swarm.identity import authorization
from swarm.rules.feature_levels import SUPPORTED

from orchestrator.cli import command_table, main
from orchestrator.cli.objects.generic import ChangeFlags, NewFlags, ObjectCommands
from orchestrator.cli.startup.lazy import object_group
from orchestrator.core.objects.plain import PLAIN, Checks
from orchestrator.core.store import kinds
from orchestrator.core.store.kinds import Kind

HERE = Path(__file__).parent
PROTO = HERE.parents[1] / "proto"


def _messages() -> tuple[Any, Any]:
    """Compiles `widget.proto`, like the build does with the files of `proto/`."""
    with tempfile.TemporaryDirectory() as directory:
        compiled = Path(directory, "widget")
        include = Path(protoc.__file__).parent / "_proto"
        sources = [f"-I{HERE}", f"-I{PROTO}", f"-I{include}"]
        assert protoc.main(["protoc", *sources, f"--descriptor_set_out={compiled}", "widget.proto"]) == 0
        (file,) = FileDescriptorSet.FromString(compiled.read_bytes()).file
    pool = descriptor_pool.Default()
    pool.Add(file)  # type: ignore[no-untyped-call]
    found = pool.FindFileByName("widget.proto").message_types_by_name
    return tuple(message_factory.GetMessageClass(found[name]) for name in ("Widget", "WidgetSpec"))  # type: ignore[return-value]


Widget, WidgetSpec = _messages()


class InLabels:
    """The widget that a container uses. A real kind has a message in `TaskSpec` for this; here the container's
    labels name the widget."""

    def __init__(self, labels: MutableMapping[str, str]) -> None:
        self._labels = labels

    @property
    def id(self) -> str:
        return self._labels.get("widget-id", "")

    @id.setter
    def id(self, value: str) -> None:
        self._labels["widget-id"] = value

    @property
    def name(self) -> str:
        return self._labels["widget"]

    @name.setter
    def name(self, value: str) -> None:
        self._labels["widget"] = value


# 1. orchestrator/core/store/kinds.py
WIDGET: Kind[Any] = Kind(
    "widget",
    Widget,
    hidden=("spec.recipe",),
    named_by=lambda task: [InLabels(task.container.labels)] if "widget" in task.container.labels else [],
    on_disk=False,
    since=SUPPORTED,
)

# 2. proto/swarm/identity/authorization.py
ROWS = authorization.plain_calls("widget")


# 3. orchestrator/validation/widgets.py
def check_widget_spec(spec: Any) -> None:
    if not spec.colour:
        raise InvalidArgument("colour: a widget needs one")


# 4. orchestrator/core/objects/plain.py
CHECKS = Checks(spec=check_widget_spec, filters={"colour": lambda widget, value: widget.spec.colour == value})


# 5. orchestrator/cli/commands/widgets.py
@dataclass
class WidgetFlags(NewFlags):
    colour: Annotated[str, typer.Option("--colour", help="Its colour")] = "red"
    recipe: Annotated[str, typer.Option("--recipe", help="Never shown")] = ""


@dataclass
class WidgetChanges(ChangeFlags):
    colour: Annotated[str | None, typer.Option("--colour", help="Its colour")] = None


def change_widget(spec: Any, flags: WidgetChanges) -> None:
    if flags.colour is not None:
        spec.colour = flags.colour


WIDGETS = ObjectCommands("widget", {"COLOUR": lambda widget: widget.spec.colour})
ls, inspect, rm = WIDGETS.ls(), WIDGETS.inspect(), WIDGETS.rm()
create = WIDGETS.create(WidgetFlags, lambda flags: WidgetSpec(colour=flags.colour, recipe=flags.recipe.encode()))
update = WIDGETS.update(WidgetChanges, change_widget)

# 6. orchestrator/cli/command_table.py
GROUP = object_group("Manage widgets", "tests.support.widget", "widget")


@contextmanager
def declared() -> Iterator[None]:
    """Registers widgets for the duration of the block."""
    kinds.declare(WIDGET)
    authorization.ALLOWED_KINDS.update(ROWS)
    PLAIN[WIDGET] = CHECKS
    command_table.GROUPS["widget"] = GROUP
    main.root_command.cache_clear()
    try:
        yield
    finally:
        kinds.forget(WIDGET)
        del PLAIN[WIDGET], command_table.GROUPS["widget"]
        main.root_command.cache_clear()
        for row in ROWS:
            del authorization.ALLOWED_KINDS[row]
