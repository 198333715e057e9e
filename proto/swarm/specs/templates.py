"""Fills in Docker Swarm's placeholders like `{{.Task.Slot}}`.

Variables, host names, templated commands, and the secrets and configs that enable it are whole Go templates. Mount sources and
log tags have single placeholders only, because the managers must tell from a mount's source what a task can reach.

The agent fills them in for each task. The managers check them with `SAMPLE` when a service is written, so that users see a
misspelled placeholder as an error.
"""

import re
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from swarm.basics.errors import InvalidArgument
from swarm.basics.names import MAX_HOST_NAME, OWN_PLACEHOLDERS, is_host_name, is_volume_name, task_name
from swarm.specs.syntax.checks import in_field
from swarm.text.go_templates.evaluation import Dialect, Template
from swarm.text.go_templates.functions import Functions
from swarm.text.go_templates.limits import Budget, TemplateError
from swarm.text.go_templates.printing import as_bytes, from_bytes, quoted, valid_unicode
from swarm.text.go_templates.syntax import STRING, Action, parts_of, unquoted
from swarm.v1 import types_pb2 as types

# Names and semantics: docs.docker.com/engine/reference/commandline/service_create, "Create services using templates".
PLACEHOLDERS = (
    ".Service.ID", ".Service.Name", ".Service.Labels.KEY", ".Node.ID", ".Node.Hostname", ".Node.Platform.OS",
    ".Node.Platform.Architecture", ".Task.ID", ".Task.Name", ".Task.Slot", *OWN_PLACEHOLDERS,
)  # fmt: skip
# For the variables of a container together, and again for its files. Each character of a template adds a step, so only
# loops can use them up.
MAX_STEPS = 20_000
MAX_CHARACTERS = 16 << 20
MAX_NAME_STEPS = 2_000  # the managers evaluate the names of every task
MAX_NAME_CHARACTERS = 1 << 20
_PLACEHOLDER = re.compile(
    r"""\{\{-?\s*+(?:(?:\.\w+)+(?<!\.Service\.Labels)|(?:index\s+\.Service\.Labels|secret|config|env)\s+"(?:(?!\}\})[^"\\])*"
    |"(?:(?!\}\})[^"\\])*"|`(?:(?!\}\})[^`])*`)\s*+-?\}\}""",
    re.VERBOSE,
)
_ACTION = re.compile(r"\{\{-?\s*(.*?)\s*-?\}\}", re.DOTALL)  # in a text for which `_is_plain` holds
_OF_SERVICE = re.compile(
    rf"{STRING}|index\s+\$?\.Service\.Labels\s+(?P<key>{STRING})"
    r"|(?<![\w)])\$?(?P<path>\.Service\.(?:ID|Name|Labels\.(?P<name>\w+))|\.Task\.Slot)\b"
)
_ESCAPE = "to pass the application's own template on, put it into {{`…`}}"

type Lookup = Callable[
    [str, str], bytes | None
]  # for `secret "NAME"`, `config "NAME"` and `env "NAME"`; None if it has none


@dataclass(frozen=True)
class Values:
    """The values of the placeholders for one task."""

    plain: Mapping[str, str]
    labels: Mapping[str, str] = field(default_factory=dict)  # labels of the service
    is_sample: bool = False  # then every label exists


# Sample values for checks. They are valid wherever a name is required.
_SAMPLE_TEXT = "11"
SAMPLE = Values({name: _SAMPLE_TEXT for name in PLACEHOLDERS if name != ".Service.Labels.KEY"}, is_sample=True)


def values_of(
    task: types.Task, spec: types.ServiceSpec, node: types.NodeDescription, partner: types.Task | None = None
) -> Values:
    """The values of a task's placeholders.

    `spec` is the spec of the task's revision. `node` is the node that runs the task. A sidecar has the index and the
    address of its `partner`, and may ask for its id."""
    peer = partner or task
    return Values(
        {
            ".Service.ID": task.service_id,
            ".Service.Name": task.service_name,
            ".Node.ID": task.node_id,
            ".Node.Hostname": node.hostname,
            ".Node.Platform.OS": node.os,
            ".Node.Platform.Architecture": node.architecture,
            ".Task.ID": peer.id if spec.shares_task_id else task.id,
            ".Task.Name": f"{task_name(task.service_name, task.slot, task.node_id)}.{task.id}",
            ".Task.Slot": str(task.slot or task.node_id),
            ".Task.Index": str(max(0, peer.slot - 1)),
            ".Task.Address": peer.attachments[0].address.partition("/")[0] if peer.attachments else node.address,
            ".Node.Address": node.address,
        },
        dict(spec.labels),
    )


@dataclass(frozen=True)
class _Group:
    """The placeholders that begin with `path`, such as `.Task`."""

    path: str
    values: Values

    def __str__(self) -> str:
        raise ValueError(f"{self.path or '.'} is a group of placeholders; add {self._members()}")

    def member(self, name: str) -> object:
        path, values = f"{self.path}.{name}", self.values
        if path == ".Service.Labels":
            return defaultdict(lambda: _SAMPLE_TEXT if values.is_sample else "", values.labels)
        if path in values.plain:
            return values.plain[path]
        if any(each.startswith(f"{path}.") for each in values.plain):
            return _Group(path, values)
        hint = f" ({self.path} has {self._members()})" if self.path else ""
        raise ValueError(f"{path[:40]} is not a placeholder{hint}")

    def _members(self) -> str:
        paths = (each for each in (*self.values.plain, ".Service.Labels") if each.startswith(f"{self.path}."))
        return ", ".join(dict.fromkeys("." + each.removeprefix(self.path).split(".")[1] for each in paths))


def _field(value: Any, name: str) -> object:
    if isinstance(value, _Group):
        return value.member(name)
    if isinstance(value, defaultdict):
        return value[name]
    raise ValueError(f"only a group of placeholders has fields such as .{name[:40]}")


def _join(separator: str, *texts: str) -> Iterator[str]:
    """The template function `join`. In Docker's services the separator comes first, unlike in `--format`."""
    for number, text in enumerate(texts):
        yield (separator if number else "") + text


def _evaluated(text: str, values: Values, budget: Budget, subject: str, functions: Functions | None = None) -> str:
    """Renders a template, or raises InvalidArgument, which names the `subject`.

    Only the writer of a template sees its text in the error."""
    if "{{" not in text:
        return text
    try:
        template = Template(text, Dialect(_field, {"join": _join, **(functions or {})}), budget)
        if values.is_sample:
            template.check_fields(_Group("", values))
        return template.render(_Group("", values))
    except TemplateError as error:
        if values.is_sample and error.depends_on_values:
            return text.partition("{{")[0] + _SAMPLE_TEXT
        place = f"{subject}, line {error.line}" if "\n" in text else subject
        problem = f"{error}; {_ESCAPE}" if values.is_sample else error.problem
        raise InvalidArgument(f"{place}: {problem}") from None


def _is_plain(text: str) -> bool:
    """Whether each action is a single placeholder, or a quoted text."""
    position, last = 0, text.rfind("}}")
    while 0 <= (position := text.find("{{", position)) < last:
        found = _PLACEHOLDER.match(text, position)
        if found is None:
            return False
        position = found.end()
    return True


def _trims(text: str) -> bool:
    """Whether `{{-` or `-}}` removes white space."""
    return re.search(r"\s\{\{-|-\}\}\s", text) is not None


def expanded(text: str, values: Values) -> str:
    """Fills in the single placeholders of a mount's source or a log tag. The text between them is never trimmed.

    Raises InvalidArgument for anything else."""
    if "{{" not in text:
        return text
    subject = repr(text[:80])
    if not _is_plain(text):
        raise InvalidArgument(f"{subject} may have only single placeholders, such as {{{{.Task.Slot}}}}")

    def value(found: re.Match[str]) -> str:
        return values.plain.get(found[1]) or _evaluated(found[0], values, Budget(), subject)

    return _ACTION.sub(value, text)


def is_for_slot(volume: str) -> bool:
    """Whether a volume's name in a spec gives each slot a volume of its own."""
    return ".Task.Slot" in volume


def in_slot(text: str, service: str, slot: int) -> str:
    """Fills in what all tasks of a numbered slot have in common, on any node. Other placeholders stay."""
    known = {".Task.Slot": str(slot), ".Service.Name": service}
    return _ACTION.sub(lambda found: known.get(found[1], found[0]), text) if slot and "{{" in text else text


def in_service(text: str, service: str) -> str:
    """Fills in the name of the service. Other placeholders stay."""
    return _ACTION.sub(lambda found: service if found[1] == ".Service.Name" else found[0], text)


def as_first_replica(text: str, service: types.Service) -> str:
    """Fills in the placeholders of the service, for a task of another service. Those of tasks and nodes stay."""
    values = Values({".Service.ID": service.id, ".Service.Name": service.spec.name}, dict(service.spec.labels))
    is_global = service.spec.mode.WhichOneof("mode") in ("global", "global_job")

    def in_action(found: re.Match[str]) -> str:
        if found["key"] or found["name"]:
            return quoted(values.labels.get(found["name"] or unquoted(found["key"]), ""))
        if found["path"] == ".Task.Slot":
            return ".Node.ID" if is_global else found[0]
        return quoted(values.plain[found["path"]]) if found["path"] else found[0]

    def placeholder(found: re.Match[str]) -> str:
        if found[1] == ".Task.Slot" and is_global:
            return "{{.Node.ID}}"
        return _literal(expanded(found[0], values)) if ".Service." in found[1] else found[0]

    if _is_plain(text) and not _trims(text):
        return _ACTION.sub(placeholder, text)
    filled, position = "", 0
    for part in (each for each in parts_of(text, Budget()) if isinstance(each, Action)):
        action = _OF_SERVICE.sub(in_action, text[part.start : part.end])
        if ".Service" in re.sub(STRING, "", action):  # no literal can stand for all labels
            subject = f"a template of {service.spec.name!r} that reads all labels cannot use the task or the node here"
            return _literal(valid_unicode(_evaluated(text, values, task_budget(), subject)))
        filled, position = filled + text[position : part.start] + action, part.end
    return filled + text[position:]


def _literal(text: str) -> str:
    return text.replace("{{", '{{"{{"}}')


def task_budget() -> Budget:
    return Budget(MAX_STEPS, MAX_CHARACTERS)


def expanded_file(data: bytes, subject: str, values: Values, lookup: Lookup, budget: Budget) -> bytes:
    """Evaluates a secret or config. Raises InvalidArgument, which names the `subject`."""
    text = from_bytes(data)

    def content(kind: str, name: str) -> str:
        found = lookup(kind, name)
        if found is None:
            shown = f'the {kind} "{name}"' if f'"{name}"' in text else f"a {kind}"  # a computed name may be a secret
            raise ValueError(f"a placeholder names {shown}, which the service does not use; add it there")
        return from_bytes(found)

    functions = {kind: partial(content, kind) for kind in ("secret", "config", "env")}
    budget.steps += len(text)
    return as_bytes(_evaluated(text, values, budget, subject, functions))


def expanded_command(container: types.ContainerSpec, values: Values, lookup: Lookup, budget: Budget) -> list[str]:
    """The words of a templated command and its arguments; otherwise none. See `expanded_file`."""
    words = (*container.command, *container.args) if container.templated_command else ()
    return [  # a secret with invalid bytes must keep giving the password that its service knows
        expanded_file(word.encode(), "the command", values, lookup, budget).decode(errors="replace") for word in words
    ]


def expanded_host_name(template: str, values: Values) -> str:
    """The host name that a template gives a task.

    Empty if the template chooses no name. Raises InvalidArgument, also if the result is not a valid host name."""
    name = _evaluated(template, values, Budget(MAX_NAME_STEPS, MAX_NAME_CHARACTERS), "the host name")
    if name not in ("", template) and not is_host_name(name):
        reason = (
            f"has {len(name)} characters; Linux allows {MAX_HOST_NAME}"
            if len(name) > MAX_HOST_NAME
            else "may have letters, digits, '-' and '.' only"
        )
        raise InvalidArgument(f"the host name {template[:200]!r} becomes {name[:200]!r}, which {reason}")
    return name


def has_placeholders(container: types.ContainerSpec) -> bool:
    """Whether there may be placeholders. A quick test that avoids computing their values."""
    return any(
        "{{" in text for text in (container.hostname, *container.env, *(mount.source for mount in container.mounts))
    )


def expand_container(
    container: types.ContainerSpec, values: Values, budget: Budget | None = None
) -> types.ContainerSpec:
    """The container with all placeholders filled in, or the same object if it has none. Raises InvalidArgument if a
    result is not a valid host name or volume name."""
    if not has_placeholders(container):
        return container
    filled = types.ContainerSpec()
    filled.CopyFrom(container)
    with in_field("task.container.hostname"):
        filled.hostname = expanded_host_name(container.hostname, values)
    with in_field("task.container.env"):
        budget = budget or task_budget()
        budget.steps += sum(map(len, container.env))
        for number, entry in enumerate(container.env):
            subject = f"the variable {entry.partition('=')[0][:80]}"
            filled.env[number] = valid_unicode(_evaluated(entry, values, budget, subject))
    with in_field("task.container.mounts"):
        for mount in filled.mounts:
            mount.source = _expanded_source(mount, values)
    return filled


def _expanded_source(mount: types.Mount, values: Values) -> str:
    template, source = mount.source, expanded(mount.source, values)
    if any(found[1] in OWN_PLACEHOLDERS for found in _ACTION.finditer(template)):
        raise InvalidArgument(f"the mount {template!r} cannot have this placeholder; use .Task.Slot or .Node.ID")
    if mount.type == types.MOUNT_TYPE_VOLUME and source != template and not is_volume_name(source):
        raise InvalidArgument(f"the volume {template!r} becomes {source!r}, which is not a valid volume name")
    return source
