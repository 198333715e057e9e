"""`swarmctl import`: writes Compose files for what a Docker Swarm runs."""

import asyncio
import json
import os
from http import HTTPStatus
from pathlib import Path
from typing import Annotated, Any
from urllib.parse import urlsplit

import typer
from swarm.basics.errors import AlreadyExists, FailedPrecondition, InvalidArgument, SwarmError, Unavailable
from swarm.host.tls import client_context
from swarm.http import client as http

from orchestrator.cli.commands.stack.files import as_compose_file
from orchestrator.cli.flags.text_files import read_text_if_there
from orchestrator.cli.formatting import output
from orchestrator.stacks.compose.converting import converted
from orchestrator.stacks.compose.docker_swarm import DockerSwarm, StackFiles, stacks_of
from orchestrator.stacks.compose.loading import Workspace, load
from orchestrator.stacks.compose.nodes import Problems
from orchestrator.stacks.compose.project_files import FileAccess

API = "/v1.41"  # the first version with jobs; all later engines answer it too, up to those of 2026
TIMEOUT = 30.0  # seconds for each read
MAX_BODY = 1 << 30  # bytes of one list
COMPOSE_FILE = "compose.yaml"


def import_(
    directory: Annotated[str, typer.Argument(metavar="[DIR]", help="Where to write: a directory for each stack")] = ".",
    *,
    from_docker: Annotated[
        bool, typer.Option("--from-docker", help="Read a Docker Swarm (the only source so far)")
    ] = False,
    host: Annotated[
        str,
        typer.Option(
            "--host", "-H", envvar="DOCKER_HOST", metavar="ADDRESS", help="One of its managers: unix:// or tcp://"
        ),
    ] = "unix:///var/run/docker.sock",
) -> None:
    """Write Compose files for what a Docker Swarm runs, and list what is left for you to do. Changes nothing there."""
    if not from_docker:
        raise typer.BadParameter("name the source: --from-docker", param_hint="'--from-docker'")
    found = stacks_of(read_swarm(host))
    if not found:
        output.line("This Docker Swarm runs no services")
        return
    root = Path(directory)
    for name in found:
        if (root / name / COMPOSE_FILE).exists():
            raise AlreadyExists(f"{root / name / COMPOSE_FILE} exists already; name another directory")
    for name, stack in found.items():
        _write(root / name, stack)
        stack.notes += _deploy_problems(root / name, name, stack)
    for name, stack in found.items():
        output.line(f"{root / name}: {'left for you to do' if stack.notes else 'complete'}")
        for note in stack.notes:
            output.line(f"  * {note}")
    output.line("Then deploy, in this order:")
    for name in found:
        output.line(f"  swarmctl stack deploy -c {root / name / COMPOSE_FILE} {name}")


def _write(directory: Path, stack: StackFiles) -> None:
    directory.mkdir(parents=True, exist_ok=True)
    (directory / COMPOSE_FILE).write_text(as_compose_file(stack.document), encoding="utf-8")
    for path, content in stack.files.items():
        (directory / path).parent.mkdir(exist_ok=True, mode=0o700)
        if content is not None:
            (directory / path).write_bytes(content)


def _deploy_problems(directory: Path, name: str, stack: StackFiles) -> list[str]:
    """The errors and warnings that `stack deploy` would report for the files."""
    problems = Problems()
    workspace = Workspace(directory.absolute(), {}, read_text_if_there)
    try:
        converted(
            load([COMPOSE_FILE], workspace, problems, name=name), {}, FileAccess(lambda path: b"a secret"), problems
        )
    except InvalidArgument as error:
        return [*str(error).splitlines(), *problems.warnings]
    return problems.warnings


# ------------------------------------------------------------------------------------------------------ the Engine API


def read_swarm(host: str) -> DockerSwarm:
    """Reads the objects of a Docker swarm.

    Raises Unavailable, FailedPrecondition (no manager), InvalidArgument (the address)."""
    found = DockerSwarm(*(_get(host, f"/{kind}") or [] for kind in ("services", "networks", "secrets", "configs")))
    used = {
        one["Target"] for service in found.services for one in service["Spec"]["TaskTemplate"].get("Networks") or ()
    }
    listed = {network["Id"] for network in found.networks}
    # The swarm's `host` is in no list.
    found.networks += [_get(host, f"/networks/{id_}") for id_ in sorted(used - listed)]
    return found


def _get(host: str, path: str) -> Any:
    try:
        url, options = _endpoint(host)
        request = http.fetch("GET", f"{url}{API}{path}", max_body=MAX_BODY, idle_timeout=TIMEOUT, **options)
        response = asyncio.run(request)
        body = json.loads(response.body)
    except (http.HttpError, ValueError) as error:
        raise Unavailable(f"no Docker answers on {host}: {str(error).lower()}") from error
    if response.status != HTTPStatus.OK:
        kind = FailedPrecondition if response.status == HTTPStatus.SERVICE_UNAVAILABLE else SwarmError
        raise kind(f"Docker on {host} says: {body.get('message', f'status {response.status}')}")
    return body


def _endpoint(host: str) -> tuple[str, dict[str, Any]]:
    """The base URL for a DOCKER_HOST, and the options of `http.fetch`."""
    address = urlsplit(host)
    if address.scheme == "unix":
        return "http://localhost", {"unix_socket": address.path}
    if address.scheme != "tcp" or not address.hostname:
        raise InvalidArgument(
            f"--host {host!r} is not an address; write unix:///PATH or tcp://HOST:PORT (ssh -L makes one)"
        )
    name = f"[{address.hostname}]" if ":" in address.hostname else address.hostname
    certificates = os.environ.get("DOCKER_CERT_PATH")
    if not certificates:
        return f"http://{name}:{address.port or 2375}", {}
    tls = client_context(f"{certificates}/ca.pem")
    tls.load_cert_chain(f"{certificates}/cert.pem", f"{certificates}/key.pem")
    return f"https://{name}:{address.port or 2376}", {"tls": tls}
