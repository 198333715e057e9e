"""Fills in Docker Swarm's placeholders like `{{.Task.Slot}}`.

Variables, host names, templated commands, and the secrets and configs that enable it are whole Go templates. Mounts and
log tags have single placeholders only, because the managers must tell from a mount what a task can reach.

The agent fills them in for each task. The managers check them with `SAMPLE` when a service is written, so that users see a
misspelled placeholder as an error.
"""

import re
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from functools import partial
from posixpath import normpath
from typing import Any

from swarm.basics.errors import InvalidArgument
from swarm.basics.names import MAX_HOST_NAME, OWN_PLACEHOLDERS, STACK_LABEL, is_host_name, is_volume_name, task_name
from swarm.specs.syntax.checks import in_field
from swarm.specs.syntax.placeholders import actions_in, is_plain, trims, with_actions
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
MAX_STEPS = 20_000  # of loops, for the variables of a container together, and again for its files
MAX_CHARACTERS = 16 << 20
MAX_NAME_STEPS = 2_000  # the managers evaluate the names of every task
MAX_NAME_CHARACTERS = 1 << 20
MAX_WORD_BYTES = (128 << 10) - 1  # of one variable or argument; MAX_ARG_STRLEN of Linux, without the final NUL
MAX_WORDS_BYTES = 6 << 20  # of all together; Linux passes no more, whatever the size of the stack
_PLAIN_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]*")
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


def _free_steps(text: str, values: Values) -> int:
    """The steps that a template gets besides `MAX_STEPS`, so that only loops can use those up.

    A check grants one for each character of an action. A task also gets one for each character of plain text, because
    stored templates may need them."""
    return sum(len(found[0]) for found in actions_in(text)) if values.is_sample else len(text)


def expanded(text: str, values: Values) -> str:
    """Fills in the single placeholders of a mount's source or a log tag. The text between them is never trimmed.

    Raises InvalidArgument for anything else."""
    if "{{" not in text:
        return text
    subject = repr(text[:80])
    if not is_plain(text):
        raise InvalidArgument(f"{subject} may have only single placeholders, such as {{{{.Task.Slot}}}}")

    def value(found: re.Match[str]) -> str:
        return values.plain.get(found[1]) or _evaluated(found[0], values, Budget(), subject)

    return with_actions(text, value)


def is_for_slot(volume: str) -> bool:
    """Whether a volume's name in a spec gives each slot a volume of its own."""
    return ".Task.Slot" in volume


def is_for_task(volume: str) -> bool:
    """Whether a volume's name in a spec gives each task a volume of its own."""
    return ".Task.ID" in volume or ".Task.Name" in volume


def in_slot(text: str, service: str, slot: int) -> str:
    """Fills in what all tasks of a numbered slot have in common, on any node. Other placeholders stay."""
    known = {".Task.Slot": str(slot), ".Service.Name": service}
    return with_actions(text, lambda found: known.get(found[1], found[0])) if slot and "{{" in text else text


def in_service(text: str, service: str) -> str:
    """Fills in the name of the service. Other placeholders stay."""
    return with_actions(text, lambda found: service if found[1] == ".Service.Name" else found[0])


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

    if is_plain(text) and not trims(text):
        return with_actions(text, placeholder)
    filled, position = list[str](), 0
    for part in (each for each in parts_of(text, Budget()) if isinstance(each, Action)):
        action = _OF_SERVICE.sub(in_action, text[part.start : part.end])
        if ".Service" in re.sub(STRING, "", action):  # no literal can stand for all labels
            subject = f"a template of {service.spec.name!r} that reads all labels cannot use the task or the node here"
            return _literal(valid_unicode(_evaluated(text, values, task_budget(), subject)))
        filled += text[position : part.start], action
        position = part.end
    return "".join(filled) + text[position:]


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
    budget.steps += _free_steps(text, values)
    return as_bytes(_evaluated(text, values, budget, subject, functions))


def expanded_command(container: types.ContainerSpec, values: Values, lookup: Lookup, budget: Budget) -> list[str]:
    """The words of a templated command and its arguments; otherwise none. See `expanded_file`."""
    words = (*container.command, *container.args) if container.templated_command else ()
    filled = [  # a secret with invalid bytes must keep giving the password that its service knows
        expanded_file(word.encode(), "the command", values, lookup, budget).decode(errors="replace") for word in words
    ]
    for number, word in enumerate(filled, 1):
        check_word(f"word {number} of the command", word)
    _check_total("the command", filled)
    return filled


def check_word(subject: str, word: str) -> None:
    """Raises InvalidArgument if no process can get this variable or argument. The error shows none of it."""
    if "\0" in word:
        raise InvalidArgument(f"{subject} gets a NUL character, which no process can receive; use a file instead")
    if (size := len(word.encode())) > MAX_WORD_BYTES:
        raise InvalidArgument(f"{subject} gets {size:,} bytes, but Linux allows {MAX_WORD_BYTES:,}; use a file instead")


def _check_total(subject: str, words: Iterable[str]) -> None:
    if sum(len(word.encode()) for word in words) > MAX_WORDS_BYTES:
        raise InvalidArgument(
            f"{subject} would exceed the {MAX_WORDS_BYTES >> 20} MiB that Linux allows; use files instead"
        )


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
    of_mounts = (text for mount in container.mounts for text in (mount.source, *mount_texts(mount).values()))
    return any("{{" in text for text in (container.hostname, *container.env, *of_mounts))


def expand_container(
    container: types.ContainerSpec, values: Values, budget: Budget | None = None
) -> types.ContainerSpec:
    """The container with all placeholders filled in, or the same object if it has none. Raises InvalidArgument if a
    result is not a valid host name, variable or mount."""
    if not has_placeholders(container):
        return container
    filled = types.ContainerSpec()
    filled.CopyFrom(container)
    with in_field("task.container.hostname"):
        filled.hostname = expanded_host_name(container.hostname, values)
    with in_field("task.container.env"):
        budget = budget or task_budget()
        budget.steps += sum(_free_steps(entry, values) for entry in container.env)
        for number, entry in enumerate(container.env):
            subject = f"the variable {entry.partition('=')[0][:80]}"
            filled.env[number] = valid_unicode(_evaluated(entry, values, budget, subject))
            if "{{" in entry:
                check_word(subject, filled.env[number])
        _check_total("the variables", filled.env)
    with in_field("task.container.mounts"):
        for mount in filled.mounts:
            mount.source = _expanded_source(mount, values)
            _fill_in_mount(mount, values)
        _check_targets(container, filled)
    return filled


def _expanded_source(mount: types.Mount, values: Values) -> str:
    template, source = mount.source, expanded(mount.source, values)
    if any(found[1] in OWN_PLACEHOLDERS for found in actions_in(template)):
        raise InvalidArgument(f"the mount {template!r} cannot have this placeholder; use .Task.Slot or .Node.ID")
    if mount.type == types.MOUNT_TYPE_VOLUME and source != template and not is_volume_name(source):
        raise InvalidArgument(f"the volume {template!r} becomes {source!r}, which is not a valid volume name")
    return source


def mount_texts(mount: types.Mount) -> dict[str, str]:
    """The texts of a mount that may have placeholders, besides its source. The keys name them in errors."""
    volume = mount.volume.spec
    return {
        "the target": mount.target,
        **{f"the label {key}": text for key, text in volume.labels.items()},
        **{f"the option {key}": text for key, text in volume.options.items()},
    }


def is_mount_template(text: str) -> bool:
    """Whether one of `mount_texts` has actions, and all of them are single placeholders of Docker or quoted texts.

    Any other text stays as it is. The managers refuse it in a new mount, but a stored service may run with it."""
    if "}}" not in text.partition("{{")[2]:
        return False
    try:
        expanded(text, SAMPLE)
    except InvalidArgument:
        return False
    return not any(found[1] in OWN_PLACEHOLDERS for found in actions_in(text))


def has_mount_templates(mounts: Iterable[types.Mount]) -> bool:
    return any(is_mount_template(text) for mount in mounts for text in mount_texts(mount).values())


def is_own_label(key: str) -> bool:
    """Whether the swarm acts on this label of a volume. Rights and placement depend on it, so it is never filled in."""
    return key == STACK_LABEL or key.startswith("swarm.")


def expanded_labels(labels: Mapping[str, str], values: Values) -> dict[str, str]:
    """The labels that a task gives to a volume."""
    return {
        key: expanded(text, values) if is_mount_template(text) and not is_own_label(key) else text
        for key, text in labels.items()
    }


def shown_target(target: str, values: Values) -> str:
    """The path at which a task has a mount. Unlike `expand_container`, it refuses no value."""
    return expanded(target, values) if is_mount_template(target) else target


def _fill_in_mount(mount: types.Mount, values: Values) -> None:
    volume, subject = mount.volume.spec, f"the mount at {mount.target[:200]}"
    mount.target = _with_names(mount.target, values, f"the target of {subject}")
    for key, text in list(volume.options.items()):
        volume.options[key] = _with_names(text, values, f"the option {key} of {subject}")
    for key, text in expanded_labels(volume.labels, values).items():
        volume.labels[key] = text


def _with_names(text: str, values: Values, subject: str) -> str:
    """Fills in a target or an option. Raises InvalidArgument, which shows no value, because options have passwords.

    Each value must be a plain name. So whoever sets a label or a host name can neither leave a directory nor add an option."""
    if not is_mount_template(text):
        return text
    values = replace(values, is_sample=False)  # a missing label would give the parent directory
    for found in actions_in(text):
        is_quoted = found[1].startswith(('"', "`"))
        if not (is_quoted or _PLAIN_NAME.fullmatch(expanded(found[0], values))):
            raise InvalidArgument(
                f"{found[0][:80]} in {subject} must stand for a name; "
                "give it a value of letters, digits, '_', '.' and '-' that begins with a letter or digit"
            )
    return expanded(text, values)


def _check_targets(written: types.ContainerSpec, filled: types.ContainerSpec) -> None:
    """Raises InvalidArgument if a placeholder gives a mount the target of another one."""
    counts = Counter(normpath(mount.target) for mount in filled.mounts)
    for before, after in zip(written.mounts, filled.mounts, strict=True):
        if before.target != after.target and counts[normpath(after.target)] > 1:
            raise InvalidArgument(f"the target {before.target!r} becomes that of another mount; choose another one")


def mount_as_first_replica(mount: types.Mount, service: types.Service) -> None:
    """Applies `as_first_replica` to all texts of a mount."""
    mount.source = as_first_replica(mount.source, service)
    if is_mount_template(mount.target):
        mount.target = as_first_replica(mount.target, service)
    for texts in (mount.volume.spec.labels, mount.volume.spec.options):
        for key in [key for key in texts if is_mount_template(texts[key])]:
            texts[key] = as_first_replica(texts[key], service)
