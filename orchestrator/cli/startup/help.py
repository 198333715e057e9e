"""The help of a command with many options shows the common ones first."""

from typing import Any

_MAX_TERM = 30  # characters of the first column
_CONTAINER = "name env publish volume network restart rm interactive tty"
# By the command's words.
COMMON_OPTIONS = {
    "service create": "name replicas publish domain env secret mount network constraint limit-memory",
    "service update": "image replicas env-add env-rm publish-add domain-add secret-add limit-memory force",
    "stack deploy": "compose-file prune rehearse detach",
    "stack follow": "branch compose-file env username password-stdin",
    "team create": "domain allow quota-memory",
    "team update": "domain-add allow-add quota-memory",
    "image build": "tag file build-arg target no-cache",
    "swarm init": "ssh advertise-addr proxy-address acme-email",
    "swarm update": "proxy-address acme-email allow-from backup-to backup-secret",
    "run": f"detach {_CONTAINER}",
    "create": _CONTAINER,
}


def format_options(context: Any, formatter: Any) -> None:
    """Replaces the method of typer's commands."""
    path = context.command_path.partition(" ")[2].removeprefix("container ")
    common = [f"--{name}" for name in COMMON_OPTIONS.get(path, "").split()]
    parameters = context.command.get_params(context)
    arguments = [each for each in parameters if each.param_type_name == "argument"]
    first = [each for flag in common for each in parameters if flag in each.opts]
    others = [each for each in parameters if each not in arguments + first]
    records = {each: record for each in parameters if (record := each.get_help_record(context))}
    width = min(_MAX_TERM, max((len(records[each][0]) for each in others if each in records), default=0))
    for each in first:  # both lists of options get the same columns
        records[each] = (records[each][0].ljust(width), records[each][1])
    for title, shown in (("Arguments", arguments), ("Common Options", first), ("Options", others)):
        if rows := [records[each] for each in shown if each in records]:
            with formatter.section(title):
                formatter.write_dl(rows, col_max=_MAX_TERM)
