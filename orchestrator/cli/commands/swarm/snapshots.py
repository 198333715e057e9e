"""`swarmctl swarm snapshot save | inspect | restore`: saves the whole state of a swarm in a file, and restores it."""

from __future__ import annotations

import json
import os
from pathlib import Path
from typing import Annotated, Any

import typer
from swarm.errors import AlreadyExists, FailedPrecondition, InternalError, InvalidArgument, ManagerLocked
from swarm.host.process import run
from swarm.host.python import python
from swarm.v1 import control_pb2 as control
from swarm.v1 import node_pb2 as node

from orchestrator.cli.formatting import output, words
from orchestrator.cli.invocation import session
from orchestrator.cli.swarm_settings import Advertise, Listen, ask_for_key

TRANSFER_TIMEOUT = 600.0  # seconds
app = typer.Typer(
    help="The whole state of a swarm in a file",
    no_args_is_help=True,
    rich_markup_mode=None,
    subcommand_metavar="COMMAND [ARGS]…",
)

File = Annotated[Path, typer.Argument(metavar="FILE", help="A snapshot on this host")]


@app.command()
def save(context: typer.Context, file: Annotated[Path, typer.Argument(metavar="FILE", help="A new file")]) -> None:
    """Save the state of the swarm. The file contains the swarm's secrets and the key of its CA: keep it safe."""
    if file.exists():
        raise AlreadyExists(f"{file} exists; choose another name")
    partial = file.with_name(f".{file.name}.partial")
    managers = session(context).control()
    try:
        with open(partial, "wb", opener=lambda path, flags: os.open(path, flags, 0o600)) as stream:

            def request() -> control.SaveSnapshotRequest:
                # After a lost connection, another manager sends its snapshot from the beginning.
                stream.seek(0)
                stream.truncate()
                return control.SaveSnapshotRequest()

            for chunk in managers.stream(lambda stub: stub.SaveSnapshot, request, timeout=TRANSFER_TIMEOUT):
                stream.write(chunk.data)
            stream.flush()
            os.fsync(stream.fileno())
        contents = read(partial)
        partial.rename(file)
    except OSError as error:
        raise InvalidArgument(f"{file} cannot be written: {error.strerror}") from error
    finally:
        partial.unlink(missing_ok=True)
    counts = f"{words.plural(contents['services'], 'service')}, {words.plural(contents['nodes'], 'node')}"
    output.line(f"Saved {file}: entry {contents['index']}, {counts}; checked.")


@app.command()
def inspect(
    file: File,
    output_format: Annotated[str, typer.Option("--format", metavar="text|json", help="Output format")] = "text",
) -> None:
    """Check a snapshot and show what it holds."""
    output.check_format(output_format, ("text", "json"))
    contents = read(file)
    if output_format == "json":
        output.print_json(contents)
        return
    versions = f"epoch {contents['epoch']}, feature level {contents['feature_level']}"
    output.line(f"Swarm:     {contents['cluster_name']} ({contents['cluster_id']}), {versions}")
    output.line(
        f"Log:       entry {contents['index']}, term {contents['term']}; "
        f"{words.plural(contents['state_bytes'], 'byte')} of state"
    )
    output.line("Managers:  " + ", ".join(f"{each['node_id']} at {each['address']}" for each in contents["managers"]))
    counts = ", ".join(words.plural(contents[f"{kind}s"], kind) for kind in ("service", "task", "node", "network"))
    output.line(f"Objects:   {counts}")


@app.command()
def restore(
    context: typer.Context,
    file: File,
    force: Annotated[bool, typer.Option("--force", "-f", help="On a manager: discard its current state")] = False,
    advertise_addr: Advertise = "",
    listen_addr: Listen = "",
) -> None:
    """Initialize a swarm on this host from a snapshot.

    This host becomes its only manager. Its workers find it at the address of one of the managers that they know.
    """
    caller = session(context).local()
    state = caller.call(lambda stub: stub.GetState, node.GetStateRequest())
    if state.node_id and not force:
        raise FailedPrecondition("this host is part of a swarm, whose state would be replaced; use --force to do that")
    request = node.RestoreRequest(
        path=str(file.absolute()), advertise_address=advertise_addr, listen_address=listen_addr
    )
    try:
        restored = caller.call(lambda stub: stub.Restore, request, timeout=TRANSFER_TIMEOUT)
    except ManagerLocked:
        request.unlock_key = ask_for_key()
        restored = caller.call(lambda stub: stub.Restore, request, timeout=TRANSFER_TIMEOUT)
    output.line(
        f"Restored entry {restored.index} with {words.plural(restored.services, 'service')}; "
        f"this host, {restored.node_id}, is the manager."
    )
    output.note(
        "Nodes, certificates and join tokens that were removed, revoked or rotated after the snapshot was saved are valid "
        "again. Remove these nodes with `swarmctl node rm`, then replace all certificates and tokens with "
        "`swarmctl swarm ca --rotate`."
    )


def read(file: Path) -> dict[str, Any]:
    """A summary of the snapshot. A manager process reads it, because only that knows the format. Raises InvalidArgument."""
    import asyncio

    command = python("-m", "orchestrator.manager", "inspect", str(file))
    done = asyncio.run(run(command, timeout=TRANSFER_TIMEOUT, check=False))
    if done.exit_code != 0:
        raise InvalidArgument(done.complaint.removeprefix("error: "))
    try:
        contents: dict[str, Any] = json.loads(done.stdout)
    except ValueError as error:
        raise InternalError(f"the manager process returned no summary of {file}: {done.text!r}") from error
    return contents
