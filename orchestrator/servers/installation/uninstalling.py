"""Takes this host out of its swarm, and removes `swarmd` with all that it has made.

The units and options go last. So an interrupted run can be repeated, and still finds the same directories.
"""

import shutil
from collections.abc import Callable

import grpc
from swarm.basics.errors import FailedPrecondition, SwarmError, from_rpc
from swarm.basics.names import NODE_SOCKET
from swarm.host.process import run
from swarm.host.python import python
from swarm.host.sockets import accepts
from swarm.rpc.channels import open_local
from swarm.v1 import node_pb2, node_pb2_grpc

from orchestrator.servers.installation import layout
from orchestrator.servers.installation.installing import Places, has_systemd, places, systemctl

LEAVE_TIMEOUT = 500.0  # seconds
REMOVAL_TIMEOUT = 3600.0  # seconds, with the grace periods of containers


async def remove_daemon(*, force: bool, volumes: bool, say: Callable[[str], None]) -> None:
    """Removes all but the installation's own files. Without `force`, raises FailedPrecondition and changes nothing if
    the swarm cannot do without this host."""
    found = places()
    if (found.state_dir / "node.json").exists():
        await _leave(found, force=force, say=say)
    await systemctl("disable", layout.UNIT.name, check=False)  # it fails if the unit is gone already
    if has_systemd():
        for name in (layout.UNIT.name, *layout.units()):  # first, because each start of swarmd starts the others
            await systemctl("stop", name, check=False)
    say("Stopping containers, and removing networks, images and files…")
    command = python("-m", "agent.removal", *found.options, *(["--volumes"] if volumes else []))
    done = await run(command, timeout=REMOVAL_TIMEOUT, check=False)
    if done.exit_code != 0:
        raise FailedPrecondition(f"swarmd is not removed completely: {done.complaint}")
    for note in done.text.splitlines():
        say(note)
    if layout.COMMAND.is_symlink() and layout.PACKAGED.exists():
        layout.COMMAND.unlink()
    layout.NEEDRESTART.unlink(missing_ok=True)
    layout.OWN_UNIT.unlink(missing_ok=True)


async def remove_installation() -> None:
    """Removes what `install` has made, and the package if there is one. The groups stay, because files may have them."""
    if layout.PACKAGED.exists():
        layout.CURRENT.unlink(missing_ok=True)  # tells the package's script that swarmd is gone
        done = await run(["dpkg", "--purge", "swarmctl"], timeout=REMOVAL_TIMEOUT, check=False)
        if done.exit_code != 0:
            raise FailedPrecondition(
                f"the package is left ({done.complaint.splitlines()[0]}); run `apt purge swarmctl`"
            )
    for path in (*map(layout.UNIT.with_name, layout.units()), layout.DEFAULTS):
        path.unlink(missing_ok=True)
    if layout.COMMAND.is_symlink():
        layout.COMMAND.unlink()
    for directory in (layout.DROP_INS, layout.ROOT):
        shutil.rmtree(directory, ignore_errors=True)
    if has_systemd():
        await systemctl("daemon-reload")
        await systemctl("reset-failed", *layout.units(), check=False)


async def _leave(found: Places, *, force: bool, say: Callable[[str], None]) -> None:
    socket = found.run_dir / NODE_SOCKET
    if not accepts(socket):
        if (found.state_dir / "manager").exists() and not force:
            raise FailedPrecondition(
                "this host is a manager, and swarmd does not run, so the swarm may lose its quorum or its only state; start "
                "swarmd and repeat the command, or use --force"
            )
    else:
        say("Leaving the swarm: this host's tasks stop first, and other nodes take over…")
        try:
            async with open_local(socket) as channel:
                request = node_pb2.LeaveRequest(force=force)
                await node_pb2_grpc.LocalNodeStub(channel).Leave(request, timeout=LEAVE_TIMEOUT)
        except grpc.RpcError as error:
            reason: SwarmError = from_rpc(error, "swarmd")
            if not force:
                raise reason from error
            say(f"The host has not left in order: {reason}")
    say("If the swarm continues, remove this node from its list with `swarmctl node rm` on a manager.")
