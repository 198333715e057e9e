"""Builds the usual commands for a kind of object: `create | ls | inspect | update | rm`.

A module in `commands` describes its kind once and gets the commands from this description:

    WIDGETS = ObjectCommands("widget", {"COLOUR": lambda widget: widget.spec.colour})
    ls, inspect, rm = WIDGETS.ls(), WIDGETS.inspect(), WIDGETS.rm()

`create` and `update` also need the kind's flags. For a command with further arguments, write a function that calls `new` or
`change`.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Annotated, Any

import typer
from swarm.basics.packing import packed, unpacked
from swarm.specs.syntax.fields import labels
from swarm.specs.syntax.removals import remove_keys
from swarm.v1 import control_pb2 as control

from orchestrator.cli import completion
from orchestrator.cli.formatting import output
from orchestrator.cli.formatting.messages import as_json
from orchestrator.cli.formatting.output import InspectOptions, SwarmListOptions
from orchestrator.cli.formatting.tables import Cell
from orchestrator.cli.invocation import FilterFlag, Managers, filters, for_each, inspect_each, reading, session
from orchestrator.cli.progress.flags import show_warnings
from orchestrator.cli.startup.lazy import takes
from orchestrator.client.objects import change_object, get_object, list_objects
from orchestrator.wording import words
lazy from orchestrator.cli.formatting.pretty import field_line, label_lines, moment

type Command = Callable[..., None]


@dataclass
class NewFlags:
    """The flags of all `create` commands."""

    label: Annotated[list[str] | None, typer.Option("--label", "-l", metavar="KEY=VALUE", help="Label")] = None


@dataclass
class ChangeFlags:
    """The flags of all `update` commands."""

    label_add: Annotated[list[str] | None, typer.Option("--label-add", metavar="KEY=VALUE", help="Set a label")] = None
    label_rm: Annotated[list[str] | None, typer.Option("--label-rm", metavar="KEY", help="Remove a label")] = None


def change_labels(spec: Any, flags: ChangeFlags) -> None:
    """Changes the labels of a spec as the flags say."""
    remove_keys(spec.labels, flags.label_rm or (), "--label-rm", output.warn)
    spec.labels.update(labels(flags.label_add or (), "--label-add"))


class ObjectCommands:
    """Builds the commands for objects of one kind. `columns` are the additional columns of `ls`: heading → function
    that returns the cell's text. `details` are further lines of `inspect --pretty`."""

    def __init__(
        self,
        kind: str,
        columns: Mapping[str, Callable[[Any], str | Cell]] | None = None,
        *,
        details: Mapping[str, Callable[[Any], str]] | None = None,
    ) -> None:
        self._kind = kind
        self._columns = dict(columns or {})
        self._details = dict(details or {})

    # ------------------------------------------------------------------------------------------------------- commands

    def ls(self) -> Command:
        @takes(SwarmListOptions)
        def ls(context: typer.Context, filter_: FilterFlag = None, *, options: SwarmListOptions) -> None:
            wanted = filters(filter_)
            self.print_list(list_objects(reading(context, options.stale), self._kind, wanted), options)

        return ls

    def inspect(self) -> Command:
        @takes(InspectOptions)
        @self._with_references
        def inspect(context: typer.Context, references: list[str], *, options: InspectOptions) -> None:
            self._inspect(context, references, options)

        return inspect

    def rm(self) -> Command:
        @self._with_references
        def rm(context: typer.Context, references: list[str]) -> None:
            managers = session(context).control()

            def remove(reference: str) -> None:
                request = control.RemoveRequest(kind=self._kind, reference=reference)
                show_warnings(managers.call(lambda stub: stub.RemoveObject, request).warnings)
                output.line(reference)

            for_each(references, remove)

        return rm

    def create[FlagsT: NewFlags](self, flags: type[FlagsT], spec: Callable[[FlagsT], Any]) -> Command:
        """Builds the command `create`. `spec` converts the flags to a spec. The name and the labels are added here."""

        @takes(flags)
        def create(
            context: typer.Context,
            name: Annotated[str, typer.Argument(metavar="NAME", help="Name")],
            *,
            options: FlagsT,
        ) -> None:
            output.line(self.new(context, name, options, spec(options)).id)

        return create

    def update[ChangesT: ChangeFlags](
        self, flags: type[ChangesT], change: Callable[[Any, ChangesT], None] = lambda *_: None
    ) -> Command:
        """Builds the command `update`. `change` changes a spec as the flags say. Labels are changed here."""

        @takes(flags)
        @self._with_references
        def update(context: typer.Context, references: list[str], *, options: ChangesT) -> None:
            managers = session(context).control()

            def apply(spec: Any) -> None:
                change_labels(spec, options)
                change(spec, options)
                self._confirm_update(context, spec, options)

            def update_one(reference: str) -> None:
                self.change(managers, reference, apply)
                output.line(reference)

            for_each(references, update_one)

        return update

    # ---------------------------------------------------------------------------------------- for custom commands

    def new(self, context: typer.Context, name: str, options: NewFlags, spec: Any) -> Any:
        """Creates an object and returns it."""
        spec.name = name
        spec.labels.update(labels(options.label or (), "--label"))
        request = control.CreateObjectRequest(kind=self._kind, spec=packed(spec))
        return unpacked(session(context).control().call(lambda stub: stub.CreateObject, request).object)

    def get(self, managers: Managers, reference: str) -> Any:
        return get_object(managers, self._kind, reference)

    def change(self, managers: Managers, reference: str, change: Callable[[Any], None]) -> Any:
        return change_object(managers, self._kind, reference, change)

    def _confirm_update(self, context: typer.Context, spec: Any, options: Any) -> None:
        """Gets the new spec before `update` writes it, and may raise."""

    # ----------------------------------------------------------------------------------------------------- printing

    def _inspect(self, context: typer.Context, references: list[str], options: InspectOptions) -> None:
        get = partial(self.get, reading(context, options.stale))
        pretty = self._lines if options.pretty else None
        inspect_each(references, get, document=as_json, pretty=pretty, form=options.format)

    def print_list(self, objects: Sequence[Any], options: SwarmListOptions) -> None:
        output.print_list(
            options,
            ("ID", "NAME", *self._columns, "CREATED", "UPDATED"),
            objects,
            row=lambda obj: self._row(obj, options.no_trunc),
            identity=lambda obj: words.short_id(obj.id, options.no_trunc),
            document=as_json,
            fields=self._fields,
            headings={"CreatedAt": "CREATED", "UpdatedAt": "UPDATED"},
        )

    def _fields(self, obj: Any) -> Mapping[str, Any]:
        """Docker's fields of a row, if Docker has the kind."""
        return {}

    def _row(self, obj: Any, whole: bool) -> list[str | Cell]:
        created, updated = (words.ago(output.since(at)) for at in (obj.meta.created_at, obj.meta.updated_at))
        cells = [column(obj) for column in self._columns.values()]
        return [words.short_id(obj.id, whole), Cell(obj.spec.name, "bold"), *cells, created, updated]

    def _lines(self, obj: Any) -> Iterator[str]:
        yield field_line("ID", obj.id)
        yield field_line("Name", obj.spec.name)
        yield from label_lines(obj.spec.labels)
        for heading, column in {**self._columns, **self._details}.items():
            cell = column(obj)
            yield field_line(heading.capitalize(), cell.text if isinstance(cell, Cell) else cell)
        yield field_line("Created", moment(obj.meta.created_at))
        yield field_line("Updated", moment(obj.meta.updated_at))

    def _with_references[CommandT: Command](self, command: CommandT) -> CommandT:
        """Names the argument `references` after the kind, and completes it to the names of its objects."""
        argument = typer.Argument(
            metavar=f"{self._kind.upper()}…", help="Names or ids", autocompletion=completion.names_of(self._kind)
        )
        command.__annotations__["references"] = Annotated[list[str], argument]
        return command
