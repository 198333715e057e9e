"""Compares Docker's command line with ours, and writes the last table of docs/reference/docker.md:

    .venv/bin/python -m tests.docker_comparison              writes the table
    .venv/bin/python -m tests.docker_comparison --renew      first reads the help of the `docker` on this machine

What Docker has is kept in docker_commands.json, so the first form needs no Docker. A flag or command that we lack needs a
reason in MISSING.
"""

import json
import re
import subprocess
import sys
from collections.abc import Iterable
from fnmatch import fnmatch
from pathlib import Path

from orchestrator.cli.command_table import COMMANDS, GROUPS
from orchestrator.cli.startup.lazy import load

DOCKER = Path(__file__).with_name("docker_commands.json")
DOCUMENT = Path(__file__).parents[1] / "docs/reference/docker.md"
MARK = "<!-- tests/docker_comparison.py writes everything below -->\n"
COMPARED = ("service", "node", "stack", "secret", "config", "swarm", "network", "volume", "image")
STANDALONE = (
    "run", "create", "ps", "start", "stop", "restart", "kill", "pause", "unpause", "wait", "rm", "rename", "update", "inspect",
    "port", "diff", "commit", "export",
)  # fmt: skip
TASKS = ("exec", "logs", "attach", "cp", "top", "stats", "events", *STANDALONE)

_FLAG = re.compile(r"^ {2,6}(?:-(\w), )?--([\w-]+)", re.MULTILINE)
_COMMAND = re.compile(r"^  ([\w-]+) ", re.MULTILINE)

_PLATFORMS = "each node takes the image for its own platform"
_CSI = "for cluster volumes (CSI), which we do not have; `--driver` and `--opt` make volumes on NFS and the like"
_LIMITS = "a build may use the whole host"
_TRUST = "Docker Content Trust is retired; `swarmctl trust` checks cosign's signatures"
_LOG_ATTRIBUTES = "lines carry no attributes; filter by service, stack or task"
_RUN = "[rc][ur][ne]*"  # run and create
_RAFT = "`docker swarm update` sets the interval; `swarm snapshot save` keeps a snapshot"

_ONLY_DOCKER = "works with `docker` on the host's socket"
# (commands, flags, why we lack them). Without flags, the whole command is missing.
MISSING = (
    ("network connect", "--driver-opt --gw-priority", "works with `docker` on the host's socket"),
    ("network connect", "--ip6 --link-local-ip", _ONLY_DOCKER),
    ("volume update", "--availability", _CSI),
    ("image history", "", "`docker history` works on the host's socket"),
    ("*logs", "--details", _LOG_ATTRIBUTES),
    ("stack config", "--skip-interpolation", "write `$$` for a dollar sign that should stay"),
    ("secret create", "--driver", "there are no drivers for external secret stores; `--template-driver` works"),
    (
        "swarm *",
        "--external-ca",
        "the swarm is its own CA; `swarm ca --rotate --ca-cert --ca-key` takes one that you made",
    ),
    ("swarm *", "--max-snapshots --snapshot-interval", _RAFT),
    ("network create", "--config-from --config-only", "for networks of one host"),
    ("network create", "--ipam-driver --ipam-opt", "the managers allocate the addresses"),
    (
        "network create",
        "--ipv4 --ipv6",
        "overlay networks have IPv4 only; `docker network create` makes bridge networks with IPv6",
    ),
    ("network inspect", "--verbose", "always on"),
    (
        "volume create",
        "--availability --group --limit-bytes --required-bytes --scope --secret --sharing --topology-preferred "
        "--topology-required --type",
        _CSI,
    ),
    ("volume ls", "--cluster", _CSI),
    ("image *", "--platform", _PLATFORMS),
    ("image *", "--disable-content-trust", _TRUST),
    (
        "image build",
        "--cgroup-parent --cpu-period --cpu-quota --cpu-shares --cpuset-cpus --cpuset-mems --memory --memory-swap",
        _LIMITS,
    ),
    ("image build", "--isolation", "for Windows only"),
    ("image build", "--compress --force-rm --rm", "nothing to choose: builds leave no containers behind"),
    ("image build", "--cache-from", "the cache of the building host is used"),
    ("image build", "--squash", "use a multi-stage build"),
    ("image build", "--security-opt", "each build has the usual confinement"),
    ("image import", "--message", "works with `docker` on the host's socket"),
    ("image ls", "--tree", "a host stores an image for one platform"),
    ("image ls", "--digests", "`image inspect` shows them"),
    ("image ls", "--filter", "use `grep`, or `--format json` and `jq`"),
    ("image prune", "--filter", "`swarmctl system prune` removes unused images from all nodes"),
    ("image pull", "--all-tags", "name the tags"),
    ("image push", "--all-tags", "name the tags"),
    ("image rm", "--no-prune", "untagged parents are removed with the image"),
    ("run", "--attach", "all streams are attached; the shell can redirect them"),
    ("create", "--attach", "`start --attach` chooses"),
    (_RUN, "--disable-content-trust", _TRUST),
    (_RUN, "--label-file", "use `--label`"),
    (
        _RUN,
        "--annotation --runtime --userns --use-api-socket",
        "every container runs in the same way, without user namespaces",
    ),
    (_RUN, "--storage-opt", "root file systems have no limit of their own"),
    (_RUN, "--volume-driver", "write `--mount type=volume,volume-driver=…`"),
    (_RUN, "--ip6 --link-local-ip", _ONLY_DOCKER),
    (_RUN, "--kernel-memory", "the kernel has no such limit any more"),
    (
        _RUN,
        "--blkio-weight --blkio-weight-device --device-read-bps --device-read-iops --device-write-bps --device-write-iops "
        "--cpu-rt-period --cpu-rt-runtime",
        "block I/O and real-time limits are not supported",
    ),
    ("update", "--blkio-weight --cpu-rt-period --cpu-rt-runtime", "block I/O and real-time limits are not supported"),
    (_RUN, "--cpu-count --cpu-percent --io-maxbandwidth --io-maxiops --isolation", "for Windows only"),
    ("start", "--checkpoint --checkpoint-dir", "checkpoints are not supported"),
    ("rm", "--link", _ONLY_DOCKER),
    ("cp", "--quiet", "there is no progress to hide"),
    ("stats", "--all", "exited tasks use no resources"),
    ("stats", "--no-trunc", "ids are not shown"),
)


def docker_commands() -> dict[str, list[str]]:
    """All compared commands of the installed Docker, with their flags: `-f --follow` is one flag."""
    found = {}
    for group in COMPARED:
        commands = _COMMAND.findall(_help(group).split("Commands:")[1])
        found.update({f"{group} {name}": _flags(_help(group, name)) for name in commands})
    return {**found, **{name: _flags(_help(name)) for name in TASKS}}


def _help(*words: str) -> str:
    return subprocess.run(["docker", *words, "--help"], capture_output=True, text=True, check=True).stdout


def _flags(text: str) -> list[str]:
    found = _FLAG.findall(text)
    return [f"-{short} --{name}" if short else f"--{name}" for short, name in found if name != "help"]


def our_flags(command: str) -> set[str] | None:
    """The flags of our command of this name. None if there is no such command."""
    group, _, name = command.rpartition(" ")
    entry = GROUPS[group].commands.get(name) if group else COMMANDS.get(name)
    if entry is None:
        return None
    parameters = load(name, entry).params
    return {word for one in parameters for word in (*one.opts, *one.secondary_opts) if word.startswith("-")}


def table(docker: dict[str, list[str]]) -> str:
    """The table of the document. Raises ValueError if a reason is missing or needless."""
    unused = {(commands, flag) for commands, flags, _ in MISSING for flag in flags.split() or [""]}
    rows: dict[str, dict[str, list[str]]] = {}  # by reason: the missing flags, and the commands that lack them
    for command, flags in docker.items():
        ours = our_flags(command)
        missing: dict[str, list[str]] = {}
        for flag in flags if ours is not None else [""]:
            if ours is None or not ours.issuperset(flag.split()):
                name = flag.split()[-1] if flag else ""
                missing.setdefault(_reason(command, name, unused), []).append(name)
        for reason, names in missing.items():
            rows.setdefault(reason, {}).setdefault(_code(filter(None, names)), []).append(command)
    if unused:
        raise ValueError(f"MISSING in {__name__} has reasons for what is not missing: {sorted(unused)}")
    lines = ["| not here | why, or what to use |", "| --- | --- |"]
    for reason, missed in rows.items():
        cells = (f"{_code(commands)}{f': {names}' if names else ''}" for names, commands in missed.items())
        lines.append(f"| {'; '.join(cells)} | {reason} |")
    return "\n".join(lines) + "\n"


def _reason(command: str, flag: str, unused: set[tuple[str, str]]) -> str:
    for commands, flags, reason in MISSING:
        if fnmatch(command, commands) and flag in (flags.split() or [""]):
            unused.discard((commands, flag))
            return reason
    raise ValueError(f"swarmctl lacks `{command} {flag}`: add it, or say why in MISSING of {__name__}")


def _code(words: Iterable[str]) -> str:
    return ", ".join(f"`{word}`" for word in words)


def document(text: str) -> str:
    """The document with a new table. The text above the mark stays."""
    docker = json.loads(DOCKER.read_text())
    about = (
        f"## What is missing\n\nThis compares `swarmctl` with {docker['version']}:\n"
        f"{_code(COMPARED)},\n{_code(TASKS)}.\n"
        "All their other commands and flags are here, with the same names. The [reference](commands.md#swarmctl) lists them."
    )
    return f"{text.partition(MARK)[0]}{MARK}\n{about}\n\n{table(docker['commands'])}"


def main() -> None:
    if "--renew" in sys.argv:
        version = subprocess.run(["docker", "--version"], capture_output=True, text=True, check=True).stdout
        words = {"version": version.partition(",")[0], "commands": docker_commands()}
        DOCKER.write_text(json.dumps(words, indent=1) + "\n")
    DOCUMENT.write_text(document(DOCUMENT.read_text()))


if __name__ == "__main__":
    main()
