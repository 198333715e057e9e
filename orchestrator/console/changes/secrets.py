"""Rotates a secret, as `secret update` does."""

from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING, NamedTuple

from swarm.basics.errors import InvalidArgument, SwarmError
from swarm.basics.names import STACK_LABEL
from swarm.v1 import types_pb2 as types

from orchestrator.client import files
from orchestrator.client.objects import change_object, get_object, list_services
from orchestrator.console.changes.plan import CONTENT, FILE, ConsoleChange, Form, Plan, Report, Subject
from orchestrator.wording import words

if TYPE_CHECKING:
    from swarm.v1.control_pb2_grpc import ControlStub

    from orchestrator.client.caller import Caller
    from orchestrator.client.session import Session


class _Effect(NamedTuple):
    """What a rotation does to one service, as the confirmation and the report say it."""

    planned: str
    done: str


def _read(session: Session, name: str) -> Subject[types.Secret]:
    secret = get_object(session.control(), "secret", name)
    facts = {"Version": str(secret.number or 1), "ID": words.short_id(secret.id)}
    return Subject("secret", secret.spec.name, secret, facts, "secrets")


def _rotate(session: Session, secret: types.Secret, form: Form) -> Plan:
    managers, name = session.control(), secret.spec.name
    services = files.using(list_services(managers), secret)
    lines = [_effect_on(service, secret).planned for service in services] or ["No service uses it"]
    if stack := secret.spec.labels.get(STACK_LABEL):
        lines.append(
            f"The next deployment of stack {stack} sets the content from its files again, so change it there too"
        )

    def rotate() -> Report:
        rotated = _store(managers, secret, _content(form))
        return Report(f"Secret {name} is at version {rotated.number}", list(_roll(managers, rotated)), "secrets")

    warnings = list(files.update_warnings(managers, services, secret))
    return Plan(f"Rotate the secret {name}?", lines, rotate, warnings=warnings, asks_for="New content")


def _content(form: Form) -> bytes:
    """The bytes of the chosen file, or else the typed text. Browsers send each line break of a text as CR LF."""
    try:
        return bytes.fromhex(form.get(FILE, "")) or form.get(CONTENT, "").replace("\r\n", "\n").encode()
    except ValueError:
        raise InvalidArgument("the file arrived damaged; go back and choose it again") from None


def _effect_on(service: types.Service, secret: types.Secret) -> _Effect:
    name = service.spec.name
    if service.stopped:
        return _Effect(
            f"Leaves {name} stopped. It gets the new content when it is started",
            f"{name} is stopped, and gets the new content when it is started.",
        )
    if files.replaces_tasks(service, secret):
        return _Effect(f"Replaces the tasks of {name}, as its update settings say", f"{name} is being updated.")
    return _Effect(
        f"Gives {name} the new content, and leaves its tasks as they are",
        f"{name} has the new content, and its tasks stay as they are.",
    )


def _store(managers: Caller[ControlStub], secret: types.Secret, content: bytes) -> types.Secret:
    if not content:  # managers would take it for the hidden content
        raise InvalidArgument(f'the new content is empty; secret "{secret.spec.name}" keeps its content')

    def change(spec: types.FileSpec) -> None:
        spec.data = content
        files.check_routes(managers, spec)

    stored: types.Secret = change_object(managers, "secret", secret.id, change, version=secret.meta.version)
    return stored


def _roll(managers: Caller[ControlStub], secret: types.Secret) -> Iterator[str]:
    """Updates the services, and says how each went. One that is refused does not keep the others on the old content."""
    for service in files.behind(list_services(managers), secret):
        try:
            warnings = files.take_newest(managers, service, secret).response.warnings
        except SwarmError as error:
            again = f"`swarmctl secret update {secret.spec.name}` tries again"
            yield f"{service.spec.name} keeps the old content: {error}. {again}."
        else:
            yield _effect_on(service, secret).done
            yield from warnings


CHANGES: Mapping[str, ConsoleChange[types.Secret]] = {"rotate": ConsoleChange(_read, _rotate)}
