"""Writes commands.md, kubernetes-fields.md, and the ends of metrics.md and promises.md in docs/reference from the code:

.venv/bin/python -m tests.command_reference
"""

import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import typer
from swarm.basics import names
from swarm.images.limits import MAX_ARCHIVE_BYTES
from swarm.monitoring import table
from swarm.rpc import bounds
from swarm.rpc.channels import MAX_MESSAGE_BYTES
from swarm.rules import long_lines
from swarm.specs import services
from swarm.specs.containers import log_drivers
from swarm.specs.containers.files import MAX_UNPACKED_BYTES
from swarm.specs.networking import ports
from swarm.specs.scheduling import modes
from swarm.specs.scheduling.constraints import MAX_CONSTRAINTS
from swarm.specs.storage import volumes
from swarm.specs.syntax import checks, setting, values
from swarm.specs.templates import MAX_STEPS as MAX_LOOP_STEPS
from swarm.text.escaping import MAX_QUOTED

from agent.images import archives as image_archives
from agent.images import contexts
from agent.runtime import device_requests
from orchestrator.cli.command_table import CONTAINER_COMMANDS
from orchestrator.cli.flags import text_files
from orchestrator.cli.formatting import templates
from orchestrator.cli.main import app
from orchestrator.cli.startup.lazy import walk
from orchestrator.core.controllers import runs
from orchestrator.core.identity import certificates
from orchestrator.core.images import publishing
from orchestrator.core.objects.logins import MAX_LOGINS
from orchestrator.core.services.revisions import KEPT_REVISIONS
from orchestrator.core.store import history
from orchestrator.stacks.compose import interpolation, nodes, project_files, shapes
from orchestrator.stacks.compose.kubernetes import service_variables, verdicts
from orchestrator.validation import clusters, files, networks

DIRECTORY = Path(__file__).parents[1] / "docs/reference"
GENERATED = "<!-- tests/command_reference.py writes this file -->\n"
GENERATED_BELOW = "<!-- tests/command_reference.py writes everything below -->\n"
FLAG = re.compile(r"(?<!\S)-[\w-]+")
MIN_SHARED_FLAGS = 4  # fewer are not worth following a link

type Row = tuple[str, str]  # an argument or a flag, and its explanation


def _size(count: int) -> str:
    """Bytes in the largest unit that needs no fraction."""
    for shift, unit in ((30, "GiB"), (20, "MiB"), (10, "KiB")):
        if count % (1 << shift) == 0:
            return f"{count >> shift:,} {unit}"
    return f"{count:,} bytes"


LIMITS = {
    "Services": (
        ("settings of one service together", _size(services.MAX_SPEC_BYTES)),
        ("name", f"{checks.MAX_NAME} characters"),
        ("replicas", modes.MAX_REPLICAS),
        ("published ports; each port of a range counts", ports.MAX_SERVICE_PORTS),
        ("single ports and ranges; each port that the swarm chooses counts", ports.MAX_PORT_ENTRIES),
        ("ports of a range that is also open on IPv6", ports.MAX_RELAYED_RANGE),
        ("networks; aliases on each", f"{services.MAX_NETWORKS}; {services.MAX_ALIASES}"),
        ("constraints; placement preferences", f"{MAX_CONSTRAINTS}; {services.MAX_PREFERENCES}"),
        ("variables, mounts, secrets and other lists: entries in each", setting.MAX_ITEMS),
        ("one argument or variable", f"{values.MAX_TEXT:,} characters"),
        ("host name of a container", f"{names.MAX_HOST_NAME} characters"),
        ("steps of loops in the templates of its variables, or of one secret or config", MAX_LOOP_STEPS),
        ("revisions that are kept", KEPT_REVISIONS),
        ("runs of a scheduled job at the same time", runs.MAX_CONCURRENT_RUNS),
    ),
    "Standalone containers": (
        ("exposed ports, and published ports; each port of a range counts", ports.MAX_CONTAINER_PORTS),
        ("GPUs", device_requests.MAX_GPUS),
    ),
    "Any request to a manager or a node": (
        ("size", _size(MAX_MESSAGE_BYTES)),
        (
            "entries of one list; of ports or files; of all lists of texts and settings",
            f"{bounds.MAX_ENTRIES:,}; {bounds.MAX_LONG_LIST:,}; {bounds.MAX_ALL_ENTRIES:,}",
        ),
        ("a name, path, address or schedule", f"{bounds.MAX_TEXT:,} characters"),
        ("a command, variable, label, option or credential", f"{bounds.MAX_LONG_TEXT:,} characters"),
    ),
    "Other objects": (
        ("labels of one object; together", f"{checks.MAX_LABELS}; {_size(checks.MAX_LABEL_BYTES)}"),
        ("name of a secret, config or volume", f"{files.MAX_OBJECT_NAME} characters"),
        ("secret", _size(files.MAX_SECRET_BYTES)),
        ("config", _size(files.MAX_CONFIG_BYTES)),
        ("subnet of a network", f"/{networks.SMALLEST_PREFIX} to /{networks.LONGEST_PREFIX}"),
        ("one option of a volume", f"{volumes.MAX_OPTION:,} characters"),
        ("logins for registries", MAX_LOGINS),
        ("certificates of users and servers", certificates.MAX_CERTIFICATES),
        ("address pools of the swarm", clusters.MAX_POOLS),
        ("exited tasks that are kept for each slot (`--task-history-limit`)", clusters.MAX_HISTORY),
        ("events that are kept, of each action of each type", history.MAX_EVENTS),
    ),
    "Compose files": (
        ("one Compose file, `.env` or env file", _size(text_files.MAX_TEXT)),
        ("values in a file, with those that aliases repeat", nodes.MAX_NODES),
        ("ports in a file; each port of a range counts", shapes.MAX_SPLIT),
        ("variables of Services, for all Kubernetes workloads together", service_variables.MAX_VARIABLES),
        ("levels of nesting", nodes.MAX_DEPTH),
        ("a duration, size or number", f"{MAX_QUOTED} characters"),
        ("one value with its variables filled in", f"{interpolation.MAX_VALUE:,} characters"),
        ("all values of a file with their variables filled in", f"{interpolation.MAX_VALUES:,} characters"),
        ("defaults in one another: `${A:-${B:-…}}`", interpolation.MAX_DEPTH),
        (
            "directory of the project that a service mounts",
            f"{project_files.MAX_FILES} files, {_size(MAX_UNPACKED_BYTES)}; compressed, {_size(project_files.MAX_BYTES)}",
        ),
    ),
    "Templates of `--format`": (
        ("steps for one object; text that they handle", f"{templates.MAX_STEPS:,}; {_size(templates.MAX_CHARACTERS)}"),
        ("output for a whole list", _size(templates.MAX_OUTPUT)),
    ),
    "Logs": (
        ("one line for a log server or Docker's API; a longer one arrives in pieces", _size(long_lines.PIECE_BYTES)),
        ("log of a task, unless its options say otherwise", _size(log_drivers.DEFAULT_SIZE)),
        ("options of a log driver", log_drivers.MAX_OPTIONS),
    ),
    "Images": (
        ("the swarm's own images; names of each", f"{publishing.MAX_IMAGES:,}; {publishing.MAX_NAMES:,}"),
        ("archive for `image load` and `image import`", _size(MAX_ARCHIVE_BYTES)),
        ("files in an archive for `image load`", image_archives.MAX_MEMBERS),
        ("build context", f"{contexts.MAX_MEMBERS:,} files, {_size(contexts.MAX_CONTEXT_BYTES)}"),
        ("levels of directories in a build context", contexts.MAX_DEPTH),
    ),
}


def documents() -> dict[Path, str]:
    pages = {"commands.md": _commands(), "kubernetes-fields.md": _kubernetes_fields()}
    texts = {DIRECTORY / name: "\n".join([GENERATED, *lines]) for name, lines in pages.items()}
    for name, lines in {"metrics.md": _metrics(), "promises.md": _limits()}.items():
        written = (DIRECTORY / name).read_text().partition(GENERATED_BELOW)[0]
        texts[DIRECTORY / name] = written + "\n".join([GENERATED_BELOW, *lines])
    return texts


def _commands() -> Iterator[str]:
    yield "# Commands\n"
    yield "All commands with their arguments and flags, as `--help` shows them."
    yield "A command without a usage line takes no arguments."
    yield "See also the [exit codes](scripts.md), the [limits](promises.md#limits),"
    yield "and [what differs from Docker](docker.md).\n"
    repeated = {f"swarmctl container {name}" for name in (*CONTAINER_COMMANDS, "ls")}  # the top level has them
    tables: dict[str, list[Row]] = {}
    for context in walk(typer.main.get_command(app)):
        if context.command_path not in repeated:
            yield from _introduction(context)
            yield from _parameters(context, tables)


def _limits() -> Iterator[str]:
    yield "## Limits\n"
    yield "`swarmctl status` warns before objects that accumulate reach their limit.\n"
    for title, rows in LIMITS.items():
        yield f"| {title} | at most |\n| --- | --- |"
        yield from (f"| {what} | {f'{value:,}' if isinstance(value, int) else value} |" for what, value in rows)
        yield ""


def _metrics() -> Iterator[str]:
    for section in table.SECTIONS:
        yield f"## {section.title}\n\n{section.text}\n"
        yield "| metric | type | labels | meaning |\n| --- | --- | --- | --- |"
        for metric in section.metrics:
            labels = " ".join(f"`{label}`" for label in metric.labels)
            yield f"| `{metric.name}` | {metric.kind} | {labels} | {metric.text} |"
        yield ""


def _kubernetes_fields() -> Iterator[str]:
    yield "# Fields of Kubernetes\n"
    yield "What each field of a [manifest](compose.md#kubernetes-files) does on a swarm. The first row that fits counts.\n"
    yield "* **applied**: it has its effect.\n* **harmless**: it has none, and one line of `deploy` lists all harmless fields."
    yield "* **warned**: it has none, and a warning says what follows.\n* **refused**: it is an error, and nothing changes."
    yield "* **refused if new**: the same, unless the service [already runs that way](compose.md#gaps-in-protection).\n"
    titles = {name: section.title for section in verdicts.sections() for name in section.types}
    for section in verdicts.sections():
        yield f"## {section.title}\n\n| field | verdict | on a swarm |\n| --- | --- | --- |"
        for fields, verdict, text in section.rows:
            names = ", ".join(f"`{field.replace('=', ': ')}`" for field in fields)
            if verdict == "see":
                yield f"| {names} | applied | see [{titles[text]}](#{titles[text].lower().replace(' ', '-')}) |"
            else:
                yield f"| {names} | {verdict} | {text} |"
        yield ""


def _introduction(context: Any) -> Iterator[str]:
    command, parent = context.command, context.parent
    level = "##" if parent is None or parent.parent is None else "###"
    yield f"{level} {context.command_path}\n"
    text = command.help.strip().removesuffix(".")
    yield f"{text}\n" if "Example: " in text.splitlines()[-1] else f"{text}.\n"  # users would paste the full stop
    usage = command.collect_usage_pieces(context)
    if not getattr(command, "commands", {}) and usage != ["[OPTIONS]"]:
        yield f"`{' '.join([context.command_path, *usage])}`\n"


def _parameters(context: Any, tables: dict[str, list[Row]]) -> Iterator[str]:
    """The command's table, which is added to `tables`, and a link for the flags that an earlier table explains."""
    rows = [row for parameter in context.command.params if (row := parameter.get_help_record(context))]
    other, shared = _shared_flags(rows, tables)
    own = tables[context.command_path] = [row for row in rows if row not in shared]
    if own:
        yield "| | |\n| --- | --- |"
        yield from (f"| `{_cell(name)}` | {_cell(explanation)} |" for name, explanation in own)
        yield ""
    if shared:
        flags = ", ".join(f"`{'/'.join(FLAG.findall(name))}`" for name, _ in shared)
        yield f"Flags as in [{other}](#{other.replace(' ', '-')}): {flags}.\n"


def _shared_flags(rows: list[Row], tables: dict[str, list[Row]]) -> tuple[str, list[Row]]:
    """The command whose table has most of these flags word for word, and those flags, if they are at least half of all."""
    flags = [row for row in rows if row[0].startswith("-")]
    shared = {command: [row for row in flags if row in table] for command, table in tables.items()}
    closest = max(shared, key=lambda command: len(shared[command]), default="")
    if closest and len(shared[closest]) >= max(MIN_SHARED_FLAGS, len(flags) / 2):
        return closest, shared[closest]
    return "", []


def _cell(text: str) -> str:
    return " ".join(text.split()).replace("|", "\\|")


if __name__ == "__main__":
    for path, text in documents().items():
        path.write_text(text)
