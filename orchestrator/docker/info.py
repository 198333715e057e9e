"""A host and its membership in a swarm, as `docker info` and `docker version` show them. Pure.

Plain `swarmctl info` uses this module, so it must stay quick to import.
"""

from typing import TYPE_CHECKING

from swarm.basics.errors import ManagerLocked, SwarmError
from swarm.basics.names import ENROLMENT_PORT

if TYPE_CHECKING:
    from swarm.v1.node_pb2 import LocalState

    from orchestrator.docker.parts import Json

ENGINE_VERSION = "26.1.4"  # some clients refuse versions that do not look like Docker's
NEWEST, OLDEST = (1, 45), (1, 24)  # versions of the API
MACHINES = {"amd64": "x86_64", "arm64": "aarch64"}  # `info` and nodes use the kernel's names


def version_text(version: tuple[int, int]) -> str:
    return ".".join(map(str, version))


def joined_at(address: str) -> str:
    """The address at which hosts join a manager. `docker swarm init` prints it."""
    return f"{address.rpartition(':')[0]}:{ENROLMENT_PORT}"


def drivers() -> dict[str, list[str]]:
    """The log and network drivers that each host has."""
    from swarm.specs.containers import log_drivers

    return {"Log": sorted(log_drivers.OPTIONS.keys() - {"none"}), "Network": ["bridge", "host", "null", "overlay"]}


def membership(state: LocalState, failure: SwarmError | None = None) -> Json:
    """The part `Swarm`, as far as the host itself knows it. `failure` is the error of its own manager."""
    is_locked = isinstance(failure, ManagerLocked)
    return {
        "NodeID": state.node_id,
        "NodeAddr": state.address,
        "LocalNodeState": "locked" if is_locked else state.state,
        "ControlAvailable": bool(state.control_socket) and not is_locked,
        "Error": state.message if failure is None or is_locked else str(failure),
        "RemoteManagers": [{"NodeID": "", "Addr": joined_at(address)} for address in state.managers] or None,
    }


def of_host(name: str, state: LocalState, facts: Json, of_manager: Json | SwarmError | None) -> Json:
    """The document of `docker info` for a host.

    `facts` are the fields about the machine and its contents. `of_manager` is what `swarm_objects.described` makes of
    the answers of the host's manager, or its error. It is None if no manager runs there."""
    found = {**facts, "ID": state.node_id or name, "Name": name}
    if "Plugins" in facts:
        found["Plugins"] = {**facts["Plugins"], "Volume": ["local", *state.volume_drivers]}
    if not isinstance(of_manager, dict):
        return {**found, "Swarm": membership(state, of_manager)}
    return {**found, "Swarm": of_manager["Swarm"], "Warnings": [*facts.get("Warnings", ()), *of_manager["Warnings"]]}


def engine(machine: str, kernel: str, own_version: str) -> Json:
    """The server in `docker version`. `machine` is the kernel's or Go's name of the architecture."""
    details = {
        "ApiVersion": version_text(NEWEST),
        "MinAPIVersion": version_text(OLDEST),
        "Os": "linux",
        "Arch": next((name for name, each in MACHINES.items() if each == machine), machine),
        "KernelVersion": kernel,
        "GitCommit": "",
        "GoVersion": "",
        "BuildTime": "",
    }
    components = [
        {"Name": "Engine", "Version": ENGINE_VERSION, "Details": {**details, "Experimental": "false"}},
        {"Name": "swarmctl", "Version": own_version, "Details": {}},
    ]
    return {"Platform": {"Name": "swarmctl"}, "Components": components, "Version": ENGINE_VERSION, **details}
