"""`swarmctl secret | config`: the commands for secrets and configs, which services pass to their containers as files."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Annotated, Any

import typer
from swarm.basics.errors import Conflict, InvalidArgument
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types

from orchestrator.cli import completion
from orchestrator.cli.flags.text_files import read_content
from orchestrator.cli.formatting import docker_objects, docker_rows, output
from orchestrator.cli.formatting.output import InspectOptions
from orchestrator.cli.invocation import Managers, for_each, session
from orchestrator.cli.objects.generic import ChangeFlags, Command, NewFlags, ObjectCommands, change_labels
from orchestrator.cli.objects.like_docker import inspect_like_docker
from orchestrator.cli.objects.task_table import TaskListOptions, print_tasks
from orchestrator.cli.progress.finish import finish
from orchestrator.cli.progress.flags import WaitFlags, show_warnings, wait_seconds
from orchestrator.cli.startup.lazy import takes
from orchestrator.client import files
from orchestrator.client.authors import last_author
from orchestrator.client.objects import list_services
from orchestrator.client.session import Session
lazy from orchestrator.cli.formatting.pretty import field_line


@dataclass
class NewFileFlags(NewFlags):
    """The flags of `create`."""

    template_driver: Annotated[
        str,
        typer.Option("--template-driver", metavar="golang", help="Render the content as a template for each task"),
    ] = ""


@dataclass
class FileChanges(ChangeFlags, WaitFlags):
    """The flags of `update`."""

    dry_run: Annotated[
        bool, typer.Option("--dry-run", help="Change nothing; list the tasks that new content would replace")
    ] = False


class FileCommands(ObjectCommands):
    """The commands for secrets, or those for configs."""

    def create_from_file(self) -> Command:
        @takes(NewFileFlags)
        def create(
            context: typer.Context,
            name: Annotated[str, typer.Argument(metavar="NAME", help="Name")],
            file: Annotated[str, typer.Argument(metavar="FILE|-", help="File with the content; - is standard input")],
            *,
            options: NewFileFlags,
        ) -> None:
            spec = types.FileSpec(data=read_content(file), template_driver=options.template_driver)
            output.line(self.new(context, name, options, spec).id)

        return create

    def update_from_file(self) -> Command:
        def update(
            context: typer.Context,
            name: str,
            file: Annotated[
                str | None, typer.Argument(metavar="[FILE|-]", help="File with the new content; - is standard input")
            ] = None,
            *,
            options: FileChanges,
        ) -> None:
            """Change a secret or config, and replace the tasks that use it.

            Each service takes new content as its --update-… settings say. Without FILE and labels, services that were left with
            older content take the newest.
            """
            wait_seconds(options)  # reports an invalid --wait-timeout before anything changes
            managers = session(context).control()
            if options.dry_run:
                self._list_tasks(managers, self.get(managers, name))
                return
            content = None if file is None else read_content(file)
            if content == b"" and self._kind == "secret":  # managers would take it for the hidden content
                source = "standard input" if file == "-" else file
                raise InvalidArgument(f'{source} is empty; secret "{name}" keeps its content')

            def change(spec: types.FileSpec) -> None:
                change_labels(spec, options)
                if content is not None:
                    spec.data = content
                    if self._kind == "secret":
                        files.check_routes(managers, spec)

            services = list_services(managers)  # first, because a deployment may give them the new content at once
            changed = self.change(managers, name, change)
            output.line(changed.spec.name)
            if content is not None or not (options.label_add or options.label_rm):
                self._roll(session(context), changed, services, options)

        argument = typer.Argument(metavar="NAME", help="Name", autocompletion=completion.names_of(self._kind))
        update.__annotations__["name"] = Annotated[str, argument]
        return takes(FileChanges)(update)

    def _list_tasks(self, managers: Managers, file: Any) -> None:
        using = files.using(list_services(managers), file)
        show_warnings(list(files.update_warnings(managers, using, file)))
        if services := [each for each in using if files.replaces_tasks(each, file)]:
            wanted = [control.Filter(key="service", value=service.id) for service in services]
            print_tasks(managers, [*wanted, control.Filter(key="desired-state", value="running")], TaskListOptions())
        else:
            output.note(f'New content of {self._kind} "{file.spec.name}" would replace no task.')

    def _roll(self, client: Session, file: Any, earlier: Sequence[types.Service], options: WaitFlags) -> None:
        """Updates every service that uses an older version to this one, by its update policy."""
        managers = client.control()
        current = list_services(managers)
        ids = {service.id for service in files.behind([*earlier, *current], file)}
        behind = {service.spec.name: service for service in files.using(current, file) if service.id in ids}

        def roll_one(name: str) -> None:
            changed = files.take_newest(managers, behind[name], file)
            show_warnings(changed.response.warnings)
            if files.behind([changed.response.service], file):
                who = last_author(client, f"{self._kind} update", file.spec.name)
                raise Conflict(f'{who} gave {self._kind} "{file.spec.name}" newer content, which {name} gets')
            if files.follows_content(behind[name], file):
                is_own = changed.response.service.spec != changed.before.spec  # a deployment may have been faster
                finish(managers, name, changed, options, dry_run=False, is_own=is_own)
            else:
                output.line(name)

        for_each(behind, roll_one)

    def _inspect(self, context: typer.Context, references: list[str], options: InspectOptions) -> None:
        if options.is_dockers:
            inspect_like_docker(context, self._kind, references, options.format, stale=options.stale)
        else:
            super()._inspect(context, references, options)

    def _fields(self, obj: Any) -> Mapping[str, Any]:
        return docker_rows.file(docker_objects.file(obj))

    def _lines(self, obj: Any) -> Iterator[str]:
        yield from super()._lines(obj)
        if obj.spec.data:
            text = readable_text(obj.spec.data)
            if text is None:
                yield field_line("Data", f"{len(obj.spec.data)} bytes that are not text")
            else:
                yield "Data:"
                yield from text.splitlines()


def readable_text(data: bytes) -> str | None:
    """The text in `data`. None if it is not UTF-8 or has control characters, which could change the user's terminal."""
    try:
        text = data.decode()
    except UnicodeDecodeError:
        return None
    return text if all(character.isprintable() or character in "\n\r\t" for character in text) else None


SECRETS, CONFIGS = FileCommands("secret"), FileCommands("config")
secret_create, secret_update = SECRETS.create_from_file(), SECRETS.update_from_file()
secret_ls, secret_inspect, secret_rm = SECRETS.ls(), SECRETS.inspect(), SECRETS.rm()
config_create, config_update = CONFIGS.create_from_file(), CONFIGS.update_from_file()
config_ls, config_inspect, config_rm = CONFIGS.ls(), CONFIGS.inspect(), CONFIGS.rm()
