"""Docker's fields for `info --format` and `version --format`, as the Docker API of the same host has them."""

import os
import time
from contextlib import suppress

from swarm.basics.errors import SwarmError
from swarm.v1 import control_pb2 as control
from swarm.v1.node_pb2 import ListImagesRequest, LocalState
lazy from swarm.v1.containers_pb2 import ListContainersRequest

from orchestrator.cli.container_host import ContainerHost
from orchestrator.cli.formatting import output
from orchestrator.client.calls import listed
from orchestrator.client.session import Session
from orchestrator.docker.info import engine, of_host
from orchestrator.docker_api.node import host_info
lazy from orchestrator.docker import swarm_objects
lazy from orchestrator.docker.containers import counted
lazy from orchestrator.docker.parts import Json

TIMEOUT = 5.0  # seconds for each call. Without an answer, the other fields are still shown.
_OF_MANAGERS = ("Warnings", *(f"Swarm.{name}" for name in ("Cluster", "RemoteManagers", "Nodes", "Managers", "Error")))


def info(client: Session, state: LocalState | None, swarm: control.GetInfoResponse | SwarmError, form: str) -> Json:
    """The document of `docker info`.

    `state` is None if the client reaches no node daemon. The host is then that of the manager that responded."""
    described: Json | SwarmError | None = None
    if isinstance(swarm, SwarmError):
        described = swarm
    elif state is None or not client.is_local or output.shows(form, *_OF_MANAGERS):
        described = _described(client, swarm, form)
    if state is None:
        if isinstance(described, dict):
            return described
        if isinstance(swarm, SwarmError):
            return of_host("", LocalState(state="inactive"), {}, None)
        return of_host("", LocalState(state="active", node_id=swarm.node_id), {}, described)
    facts = described if isinstance(described, dict) and described["ID"] == state.node_id else {}
    if client.is_local:
        facts = host_info.described(time.time())
    if output.shows(form, "Containers", "Images"):
        facts = {**facts, **_counts(client)}
    found = of_host(state.hostname, state, {**facts, "Warnings": []}, described if state.control_socket else None)
    found["Swarm"] |= {"NodeID": state.node_id, "NodeAddr": state.address}  # in a lab, any manager may have answered
    return found


def _described(client: Session, swarm: control.GetInfoResponse, form: str) -> Json | SwarmError:
    managers = client.control(stale=True)  # works without a leader
    try:
        cluster = managers.call(lambda stub: stub.GetCluster, control.GetClusterRequest(), timeout=TIMEOUT).cluster
        if not output.shows(form, "Swarm.Cluster.TLSInfo"):  # it needs a library that is slow to import
            cluster.ca.ClearField("certificate_pem")
        pages = listed(
            managers, lambda stub: stub.ListNodes, [control.Filter(key="role", value="manager")], timeout=TIMEOUT
        )
        return swarm_objects.described(swarm, cluster, [node for page in pages for node in page.nodes])
    except SwarmError as error:
        return error


def _counts(client: Session) -> Json:
    host = ContainerHost(client)
    try:
        images = host.images.call(lambda stub: stub.List, ListImagesRequest(nameless=True), timeout=TIMEOUT).images
        found = host.containers.call(lambda stub: stub.List, ListContainersRequest(tasks=True), timeout=TIMEOUT)
    except SwarmError:
        return {**counted(()), "Images": 0}
    return {**counted(found.containers), "Images": len(images)}


def server(client: Session, manager: control.GetInfoResponse | None) -> Json | None:
    """The server in `docker version`: this host, or else the manager that responded. None if there is neither."""
    if client.is_local and (states := client.states()):
        here = os.uname()
        return engine(here.machine, here.release, states[0].version)
    if manager is not None:
        with suppress(SwarmError):
            request = control.GetRequest(reference=manager.node_id)
            host = client.control(stale=True).call(lambda stub: stub.GetNode, request, timeout=TIMEOUT).node.description
            return engine(host.architecture, host.kernel, manager.version)
        return engine("", "", manager.version)
    return None
