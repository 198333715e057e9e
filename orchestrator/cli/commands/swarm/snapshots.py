"""`swarmctl swarm snapshot save | inspect | restore` and `swarm resume`: the whole state of a swarm in a file."""

import asyncio
import json
import os
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Annotated, Any, BinaryIO

import typer
from swarm.basics.errors import (
    AlreadyExists,
    FailedPrecondition,
    InternalError,
    InvalidArgument,
    ManagerLocked,
    SwarmError,
)
from swarm.basics.names import SNAPSHOT_IMAGES_SUFFIX, some_of
from swarm.host import durable
from swarm.host.process import run
from swarm.host.python import python
from swarm.host.spare_room import check_spare_room
from swarm.rules.feature_levels import RESTORED_LABEL
from swarm.v1 import control_pb2 as control
from swarm.v1 import node_pb2 as node
from swarm.v1.types_pb2 import ClusterSpec

from orchestrator.cli.flags.swarm_settings import Advertise, DataPath, Listen, ask_for_key, edit_cluster
from orchestrator.cli.formatting import output
from orchestrator.cli.invocation import Managers, session
from orchestrator.client.session import Session
from orchestrator.servers.upgrade.snapshots import ENCRYPTED, decryption
from orchestrator.wording import words
lazy from orchestrator.cli.commands.image.images import opened
lazy from orchestrator.cli.commands.swarm.fetching import fetched_snapshot
lazy from orchestrator.cli.pushing.archive import open_archive
lazy from orchestrator.cli.pushing.upload import upload

TRANSFER_TIMEOUT = 600.0  # seconds
IMAGES_TIMEOUT = 24 * 3600.0
app = typer.Typer(
    help="The whole state of a swarm in a file",
    no_args_is_help=True,
    rich_markup_mode=None,
    subcommand_metavar="COMMAND [ARGS]…",
)


def _decrypted(file: Path | None) -> Path | None:
    if file is not None and file.name.endswith(ENCRYPTED):
        raise InvalidArgument(f"{file} is encrypted with the unlock key; decrypt it first:\n{decryption(file)}")
    return file


File = Annotated[Path, typer.Argument(metavar="FILE", callback=_decrypted, help="A snapshot on this host")]


@app.command()
def save(
    context: typer.Context,
    file: Annotated[Path, typer.Argument(metavar="FILE", help="A new file")],
    images: Annotated[
        bool | None,
        typer.Option(
            "--images/--no-images",
            help="Whether to save the swarm's own images that services use, as FILE.images (default: yes)",
        ),
    ] = None,
) -> None:
    """Save the state of the swarm. The file contains the swarm's secrets and the key of its CA: keep it safe."""
    for path in (file, _images_of(file)) if images else (file,):
        if path.exists():
            raise AlreadyExists(f"{path} exists; choose another name")
    managers = session(context).control()
    try:
        with _partial(file) as state:
            own_images = _receive(managers, state, images=False).own_images
            contents = read(Path(state.name))
            durable.rename(Path(state.name), file)
    except OSError as error:
        raise InvalidArgument(f"{file} cannot be written: {error.strerror}") from error
    counts = f"{words.plural(contents['services'], 'service')}, {words.plural(contents['nodes'], 'node')}"
    output.line(f"Saved {file}: entry {contents['index']}, {counts}; checked.")
    if not own_images:
        return
    if images is False:
        output.note(f"Warning: only nodes have the images {some_of(own_images)}, and the snapshot lacks them.")
    elif missing := _save_images(managers, _images_of(file)):
        raise FailedPrecondition("\n".join([f"{file} has the state, but the backup is not complete:", *missing]))


def _save_images(managers: Managers, file: Path) -> list[str]:
    """Returns why images are missing, if some are. It has a call of its own, so that no failure costs the state.

    A script may have removed an earlier snapshot, but not its images. Only a complete archive replaces them."""
    try:
        with _partial(file) as archive:
            missing = list(_receive(managers, archive, images=True).left_out)
            if missing and file.exists():
                return [*missing, f"{file} stays as it was, because it may have these images"]
            if archive.tell():
                durable.rename(Path(archive.name), file)
                output.line(f"Saved {file}: {words.size(archive.tell())} of images; keep it beside the snapshot.")
            return missing
    except (SwarmError, OSError) as error:
        reason = error.strerror if isinstance(error, OSError) else error
        return [f"no image was saved: {reason}; remove the cause and save again, or add --no-images"]


def _receive(managers: Managers, stream: BinaryIO, *, images: bool) -> control.SnapshotChunk:
    """Writes either the state or the images to the disk. Returns the last message."""

    def request() -> control.SaveSnapshotRequest:
        # After a lost connection, another manager sends its snapshot from the beginning.
        stream.seek(0)
        stream.truncate()
        return control.SaveSnapshotRequest(images=images)

    chunk, timeout = control.SnapshotChunk(), IMAGES_TIMEOUT if images else TRANSFER_TIMEOUT
    for chunk in managers.stream(lambda stub: stub.SaveSnapshot, request, timeout=timeout):
        if chunk.images:
            check_spare_room(Path(stream.name).parent, len(chunk.images))
        stream.write(chunk.images if images else chunk.data)
    durable.sync_stream(stream)
    return chunk


@contextmanager
def _partial(file: Path) -> Iterator[BinaryIO]:
    """A private file beside `file`. It is removed unless the caller has renamed it."""
    partial = file.with_name(f".{file.name}.partial")
    try:
        with open(partial, "wb", opener=lambda path, flags: os.open(path, flags, 0o600)) as stream:
            yield stream
    finally:
        partial.unlink(missing_ok=True)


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
    file: Annotated[
        Path | None, typer.Argument(metavar="[FILE]", callback=_decrypted, help="A snapshot on this host")
    ] = None,
    force: Annotated[bool, typer.Option("--force", "-f", help="On a manager: discard its current state")] = False,
    *,
    target: Annotated[
        str, typer.Option("--from", metavar="TARGET", help="Instead of FILE: the latest backup at this `--backup-to`")
    ] = "",
    secret: Annotated[
        Path | None,
        typer.Option("--secret-file", metavar="FILE", help="With --from: the content of its `--backup-secret`"),
    ] = None,
    images: Annotated[
        Path | None,
        typer.Option("--images", metavar="ARCHIVE", help="The saved images (default: FILE.images, if it exists)"),
    ] = None,
    advertise_addr: Advertise = "",
    data_path_addr: DataPath = "",
    listen_addr: Listen = "",
) -> None:
    """Initialize a swarm on this host from a snapshot or a backup.

    This host becomes its only manager. Its workers find it at the address of one of the managers that they know.
    On a new host, the swarm is on standby until `swarmctl swarm resume`. At a new address, its tasks reach nothing
    outside until then. All sessions and tokens end.
    """
    if (file is None) != bool(target) or (secret is None) == bool(target):
        raise InvalidArgument("name a snapshot's FILE, or a backup with both --from TARGET and --secret-file FILE")
    client = session(context)
    if client.local().call(lambda stub: stub.GetState, node.GetStateRequest()).node_id and not force:
        raise FailedPrecondition("this host is part of a swarm, whose state would be replaced; use --force to do that")
    request = node.RestoreRequest(
        advertise_address=advertise_addr, data_path_address=data_path_addr, listen_address=listen_addr
    )
    with ExitStack() as cleanup:
        earlier: Path | None = None
        if file is None:
            assert secret is not None
            file, earlier = cleanup.enter_context(fetched_snapshot(target, secret))
        beside = [_images_of(each) for each in (earlier, file) if each and _images_of(each).exists()]
        _restore(client, request, file, [images] if images else beside)


def _restore(client: Session, request: node.RestoreRequest, file: Path, archives: Sequence[Path]) -> None:
    caller, request.path = client.local(), str(file.absolute())

    def call(method: Callable[[Any], Any]) -> Any:
        try:
            return caller.call(method, request, timeout=TRANSFER_TIMEOUT)
        except ManagerLocked:
            request.unlock_key = ask_for_key()
            return caller.call(method, request, timeout=TRANSFER_TIMEOUT)

    if archives:
        call(lambda stub: stub.CheckRestore)  # loading takes long, and the images would stay
    for archive in archives:
        _load_images(client, archive)  # first, so that the first tasks find them
    restored = call(lambda stub: stub.Restore)
    output.line(
        f"Restored the swarm with {words.plural(restored.services, 'service')}, up to entry {restored.index} of its log. "
        f"This host is its manager, with the id {restored.node_id}."
    )
    output.note(
        "The join tokens are new. Certificates that you revoked after this snapshot are valid again. If you removed a node "
        "since then, repeat its `swarmctl node rm`. Then replace all certificates with `swarmctl swarm ca --rotate`."
    )
    if restored.users:
        output.note(
            f"All sessions, invitations and tokens of these users have ended: {', '.join(restored.users)}.\n"
            "They have the rights of the snapshot, so first repeat each `swarmctl user rm` and `user update` since then.\n"
            "To let them log in again, run `swarmctl user invite NAME` on this host, or `swarmctl user token NAME` for CI. "
            "Users of an identity provider run `swarmctl user login`."
        )
    if restored.providers:
        output.note(
            f"Warning: these identity providers admit the groups of the snapshot again: {', '.join(restored.providers)}."
        )
    if restored.standby:
        output.note(
            "The swarm is on standby: it makes no backups, sends no notifications and orders no certificates. "
            "If volumes were lost, run `swarmctl stack restore STACK`. Then, unless this is a test, run "
            "`swarmctl swarm resume`."
        )
    if restored.isolated:
        output.note(
            "Until then, tasks on this host reach nothing outside the swarm, and schedules do not fire. "
            "Tasks that cannot be closed wait, such as those in the host's network."
        )


def resume(context: typer.Context) -> None:
    """End the standby of a restored swarm. Run this only if the original is gone for good.

    The swarm then writes to the backup targets and file servers of the original, removes old backups, sends notifications and
    orders certificates. Its tasks reach the outside, and its schedules fire.
    """

    def end_standby(spec: ClusterSpec) -> None:
        spec.labels.pop(RESTORED_LABEL, None)

    before = edit_cluster(session(context).control(), end_standby)
    output.line("Swarm resumed." if RESTORED_LABEL in before.labels else "The swarm is not on standby.")


def _images_of(file: Path) -> Path:
    return Path(f"{file}{SNAPSHOT_IMAGES_SUFFIX}")


def _load_images(client: Session, file: Path) -> None:
    """Loads the images of an archive into this node.

    They keep their ids. The snapshot has their names, and the leader finds them on this node."""
    try:
        with opened(str(file)) as stream, open_archive(stream, str(file)) as archive:
            saved, here = archive.images(), client.images()
            for image in saved:
                upload(here, archive, image, quiet=True)
    except SwarmError as error:
        raise type(error)(f"{error}\nNothing was restored. To restore without images, move {file} away.") from error
    output.line(f"Loaded {words.plural(len(saved), 'image')} from {file}.")


def read(file: Path) -> dict[str, Any]:
    """A summary of the snapshot. A manager process reads it, because only that knows the format. Raises InvalidArgument."""
    command = python("-m", "orchestrator.manager", "inspect", str(file))
    done = asyncio.run(run(command, timeout=TRANSFER_TIMEOUT, check=False))
    if done.exit_code != 0:
        raise InvalidArgument(done.complaint.removeprefix("error: "))
    try:
        contents: dict[str, Any] = json.loads(done.stdout)
    except ValueError as error:
        raise InternalError(f"the manager process returned no summary of {file}: {done.text!r}") from error
    return contents
