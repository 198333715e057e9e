"""`swarmctl cp`: copies files from or to a task or a container, like `docker cp`."""

import os
import sys
import threading
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import IO, Annotated

import typer
from swarm.basics.errors import InvalidArgument
lazy from swarm.host import copying
lazy from swarm.host.copying import TarError
lazy from swarm.v1 import inside_pb2 as inside

from orchestrator.cli.container_host import session_caller
from orchestrator.cli.invocation import OnNode, session
from orchestrator.cli.startup.lazy import takes
lazy from orchestrator.cli.interactive.exec_client import Client


@dataclass
class CopyFlags:
    """The flags of `cp`."""

    archive: Annotated[bool, typer.Option("--archive", "-a", help="Keep the owners of files")] = False
    follow_link: Annotated[bool, typer.Option("--follow-link", "-L", help="Follow SOURCE if it is a symbolic link")] = (
        False
    )
    node: OnNode = ""


@takes(CopyFlags)
def cp(
    context: typer.Context,
    source: Annotated[
        str, typer.Argument(metavar="SOURCE", help="CONTAINER:PATH or TASK:PATH, a local path, or - for a tar archive")
    ],
    target: Annotated[str, typer.Argument(metavar="TARGET", help="Like SOURCE; exactly one of them is in a container")],
    *,
    options: CopyFlags,
) -> None:
    """Copy files between a running task or container and this machine."""
    (task, path), (other_task, other_path) = split(source), split(target)
    if bool(task) == bool(other_task):
        raise InvalidArgument(
            "one of SOURCE and TARGET must be in a task or container, as in web:/etc/hosts, and the other one here"
        )
    if not (path if task else other_path):
        raise InvalidArgument("the path in the task or container is missing; write web:/etc/hosts")
    if target == "-" and sys.stdout.isatty():
        raise InvalidArgument("refusing to write an archive to a terminal; name a directory, or use a pipe")
    if task:
        opening = inside.Opening(reference=task, copy=inside.CopyFiles(path=path, follow_link=options.follow_link))
        owner = None if options.archive else (os.geteuid(), os.getegid())
        name = copying.archived_name(path)
        work = None if target == "-" else lambda stream: copying.unpack(stream, other_path, owner, expected=name)
    else:
        keep = options.archive or source == "-"
        copy = inside.CopyFiles(path=other_path, into_task=True, keep_owner=keep)
        opening = inside.Opening(reference=other_task, stdin=True, copy=copy)
        if source != "-":
            Path(path).stat(follow_symlinks=options.follow_link)
        work = None if source == "-" else lambda stream: copying.pack(path, stream, follow_link=options.follow_link)
    raise typer.Exit(_copy(context, opening, work, options.node))


def split(word: str) -> tuple[str, str]:
    """`web:/etc` → (`web`, `/etc`); a local path has no task. A text that begins with / or . is always a path."""
    task, colon, path = word.partition(":")
    return (task, path) if colon and not word.startswith(("/", ".")) and "/" not in task else ("", word)


def _copy(context: typer.Context, opening: inside.Opening, work: Callable[[IO[bytes]], None] | None, node: str) -> int:
    """Runs `work`, which packs or unpacks, on its own thread at the other end of a pipe. Raises its errors."""
    managers = session_caller(session(context), opening, node)
    if work is None:
        return Client(managers, opening).run()
    reading, writing = os.pipe()
    ours, theirs = (reading, writing) if opening.stdin else (writing, reading)
    failures: list[Exception] = []

    def do() -> None:
        try:
            with os.fdopen(theirs, "wb" if opening.stdin else "rb") as stream:
                work(stream)
        except TarError as error:
            failures.append(InvalidArgument(f"the copy cannot be unpacked: {error}"))
        except Exception as error:  # noqa: BLE001 – raised again below
            failures.append(error)

    thread = threading.Thread(target=do, daemon=True)
    thread.start()
    reported = False
    try:
        code = Client(managers, opening, stdin=ours, stdout=ours).run()
        reported = code != 0
    except BrokenPipeError:  # the local thread failed to unpack the archive
        code = 1
    finally:
        os.close(ours)
    thread.join()
    if failures and not reported:  # an error inside the task was shown already, and caused the local one
        raise failures[0]
    return code
