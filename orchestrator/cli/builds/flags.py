"""Parses the values of `image build`'s flags, as `docker buildx build` does. All functions raise InvalidArgument."""

import os
import re
from collections.abc import Mapping
from pathlib import Path

from swarm.basics.errors import InvalidArgument
from swarm.builds.limits import MAX_SECRET_BYTES
from swarm.specs.syntax import fields
lazy from swarm.specs.containers.settings import check_host, check_ulimit

from orchestrator.cli.builds.inputs import Export, read_limited


def secret(text: str, environment: Mapping[str, str]) -> tuple[str, bytes]:
    """The id and the content. With only an id, the content is the variable of that name, or else the file."""
    given = fields.pairs(text, "--secret", ("id", "type", "src", "env"), {"source": "src"})
    name, kind = given.get("id"), given.get("type")
    if not name or kind not in (None, "file", "env") or ("src" in given and "env" in given):
        raise InvalidArgument(f"--secret {text!r} is neither id=ID,src=FILE nor id=ID,env=VARIABLE")
    source = given.get("env") or given.get("src") or name
    if "env" in given or kind == "env" or (len(given) == 1 and name in environment):
        if source not in environment:
            raise InvalidArgument(f"--secret {name}: the variable {source} is not set")
        return name, os.fsencode(environment[source])
    return name, read_limited(Path(source).expanduser(), MAX_SECRET_BYTES)


def ssh(text: str) -> tuple[str, list[str]]:
    """The id and the paths of `ID[=SOCKET|KEY[,KEY]]`."""
    name, _, paths = text.partition("=")
    if not name:
        raise InvalidArgument(f"--ssh {text!r} is not `default` or ID=SOCKET|KEY[,KEY]")
    return name, [path for path in paths.split(",") if path]


def named_context(text: str) -> tuple[str, str]:
    name, _, source = text.partition("=")
    if not name or not source:
        raise InvalidArgument(f"--build-context {text!r} is not NAME=DIRECTORY, NAME=URL or NAME=docker-image://IMAGE")
    return name, source


def export(text: str) -> Export:
    """Parses `--output`. The short form is a directory, or `-` for a tar archive on standard output."""
    if not re.search(r"(^|,)(type|dest)=", text):
        given = {"type": "tar" if text == "-" else "local", "dest": text}
    else:
        given = fields.pairs(text, "--output", ("type", "dest"))
    kind, destination = given.get("type"), given.get("dest", "")
    if kind == "tar":
        return Export("tar", destination or "-")
    if kind != "local" or destination in ("", "-"):
        raise InvalidArgument(
            f"--output {text!r} is neither type=local,dest=DIRECTORY nor type=tar,dest=FILE; leave it out to get an image"
        )
    return Export("local", destination)


def host(text: str) -> str:
    """Checks a value of --add-host, and returns it as `NAME:ADDRESS`. Users may also write it with `=`."""
    check_host("--add-host", fields.host(text, "--add-host"))
    return fields.host_with_colon(text)


def ulimit(text: str) -> str:
    limit = fields.ulimit(text)
    check_ulimit("--ulimit", limit)
    return f"{limit.name}={limit.soft}:{limit.hard}"


def network_mode(text: str) -> str:
    return "" if text in ("default", "bridge") else text
