"""`swarmctl swarm rotate-keys`, and what `swarm update` shows when it turns encryption on or off."""

import time
from collections.abc import Callable
from typing import Annotated

import typer
from swarm.basics.errors import DeadlineExceeded, FailedPrecondition
from swarm.basics.names import VXLAN_PORT, WIREGUARD_PORTS, some_of
from swarm.network.mesh import WIREGUARD_OVERHEAD, MeshPhase, phase_of
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types

from orchestrator.cli.flags.swarm_settings import edit_cluster
from orchestrator.cli.formatting import output
from orchestrator.cli.formatting.findings import text_width
from orchestrator.cli.invocation import Managers, session
from orchestrator.wording import words

POLL_INTERVAL = 0.5  # seconds
PROGRESS_DELAY = 2.0  # seconds without progress before the awaited nodes are named
HINT_DELAY = 30.0  # seconds without progress before the likely cause is named
TIMEOUT = 120.0  # seconds without progress
NEEDED_PORTS = "Encryption needs UDP ports {} and {} open between all hosts, also in the provider's firewall.".format(
    *WIREGUARD_PORTS
)
_PAUSE = "Traffic between hosts pauses for a few seconds"


def rotate_keys(
    context: typer.Context,
    detach: Annotated[bool, typer.Option("--detach", "-d", help="Return immediately instead of waiting")] = False,
) -> None:
    """Replace the keys that encrypt the traffic between hosts. Open connections continue."""
    managers = session(context).control()
    if not _get_cluster(managers).cluster.HasField("mesh"):
        raise FailedPrecondition(
            "there are no keys to rotate, because no network is encrypted; "
            "`swarmctl swarm update --encrypted` turns encryption on"
        )
    wanted = 0

    def ask(spec: types.ClusterSpec) -> None:
        nonlocal wanted
        wanted = spec.encryption.rotations = spec.encryption.rotations + 1

    def has_ended(cluster: types.Cluster) -> bool:
        if not cluster.HasField("mesh"):
            raise FailedPrecondition("encryption was turned off during the rotation")
        return cluster.mesh.rotations >= wanted and phase_of(cluster.mesh.step) is MeshPhase.STEADY

    edit_cluster(managers, ask)
    if detach:
        output.line("The rotation continues in the background.")
        return
    _wait(managers, has_ended, "the rotation")
    output.line("Keys rotated.")


def follow_change(managers: Managers, before: types.ClusterSpec) -> None:
    """Waits for the nodes to apply a change of encryption.

    Call it after encryption was turned on or off, with the previous spec. Raises DeadlineExceeded."""
    if before.encryption.enabled:
        _say(
            f"{_PAUSE}. It then travels in clear text on UDP port {before.data_path_port or VXLAN_PORT}, "
            "except on networks with the option encrypted."
        )
        return
    _say(
        f"{_PAUSE}, until the nodes have exchanged keys. Open TCP connections continue. "
        f"The MTU of overlay networks falls by {WIREGUARD_OVERHEAD} bytes."
    )
    _say(NEEDED_PORTS)
    if not _wait(managers, lambda cluster: cluster.HasField("mesh"), "the change").unable:
        output.line("All ready nodes have keys. `swarmctl doctor` tests the paths between them.")


def _wait(managers: Managers, is_done: Callable[[types.Cluster], bool], what: str) -> control.MeshProgress:
    """Waits until `is_done`, and all live nodes have applied that state. Names the nodes that cannot encrypt."""
    state, since, shown = None, 0.0, ""
    while True:
        response = _get_cluster(managers)
        progress = response.mesh_progress
        if is_done(response.cluster) and not progress.waiting_for:
            break
        if state != (current := (response.cluster.mesh.step, len(progress.waiting_for))):
            state, since = current, time.monotonic()
        names, idle = some_of(progress.waiting_for) or "the leader", time.monotonic() - since
        if idle >= TIMEOUT:
            raise DeadlineExceeded(
                f"{what} still waits for {names}, and continues in the background; `swarmctl status` says what to do"
            )
        line = f"Waiting for {names}…"
        if idle >= HINT_DELAY and phase_of(response.cluster.mesh.step) is MeshPhase.LEARN:
            line += " The UDP port of the new keys may be closed; `swarmctl doctor` tests it."
        if idle >= PROGRESS_DELAY and line != shown:
            shown = line
            _say(line)
        time.sleep(POLL_INTERVAL)
    if progress.unable:
        _say(
            f"These nodes cannot encrypt, and are cut off from encrypted networks: {some_of(progress.unable)}. "
            "`swarmctl status` says why."
        )
    return progress


def _say(text: str) -> None:
    for line in words.wrapped(text, min(80, text_width())):
        output.note(line)


def _get_cluster(managers: Managers) -> control.GetClusterResponse:
    return managers.call(lambda stub: stub.GetCluster, control.GetClusterRequest())
