"""The records of the objects that Docker also has, for `inspect --format`. Pure.

`orchestrator.docker` translates them, as it does for our Docker API. It takes time to import, so a command imports this
module only if it has a `--format`.
"""

from collections.abc import Iterable
from copy import deepcopy
from functools import cache, reduce
from typing import Any

from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types
lazy from swarm.v1.containers_pb2 import LocalContainer, LocalNetwork
lazy from swarm.v1.plugins_pb2 import PluginSummary

from orchestrator.cli.formatting.messages import UserKeys, as_json
from orchestrator.cli.formatting.records import TemplateRecord, paired
from orchestrator.docker import swarm_objects
from orchestrator.docker.service_spec import with_defaults
from orchestrator.docker.table import FIELDS
lazy from orchestrator.docker.networks import shown_network
lazy from orchestrator.docker.parts import Json
lazy from orchestrator.docker.plugins import shown_plugin
lazy from orchestrator.docker.volumes import shown_volume

TIMES = ("CreatedAt", "UpdatedAt", "StartedAt", "CompletedAt", "Timestamp", "LastExecution", "Created")
_SETTINGS = [(field.json.split("."), field.path.split(".")) for field in FIELDS if field.path]


def node(each: types.Node, members: Iterable[control.RaftMemberInfo], cluster: types.Cluster | None) -> TemplateRecord:
    """A node as templates see it. Only `TLSInfo` needs the `cluster`."""
    return paired(swarm_objects.node(each, members, cluster), {**as_json(each), "manager_status": None}, TIMES)


def service(
    summary: control.ServiceSummary,
    networks: swarm_objects.Networks,
    revisions: control.ListRevisionsResponse | None = None,
) -> TemplateRecord:
    """A service as Docker's templates see it.

    With `revisions` it is the answer to `docker service inspect`, else an entry of the list."""
    shown, ours = swarm_objects.service(summary, networks), as_json(summary)
    if revisions is not None:
        ours["service_status"] = shown.pop("ServiceStatus")
        specs = {each.id: each.spec for each in revisions.revisions}
        shown["PreviousSpec"] = swarm_objects.previous_spec(summary.service, specs)
        shown["Spec"] = with_defaults(shown["Spec"], summary)
    own = ours["service"]
    places = {
        "Spec": _with_dockers_paths(own["spec"], shown["Spec"]),
        "Endpoint": {"Ports": own["published_ports"], "VirtualIPs": own["virtual_ips"]},
        **{name: None for name in ("UpdateStatus", "JobStatus", "PreviousSpec") if name not in shown},
    }
    return paired(shown, {**ours, **places}, TIMES)


def _with_dockers_paths(spec: Json, shown: Json) -> Json:
    """Our spec, with each setting also at Docker's path. So a template finds the settings that only we have beside Docker's,
    and a setting that is not set has its empty value."""
    found = dict(spec)
    for (*parents, name), (*own_parents, own_name) in _SETTINGS:
        if _at(shown, parents) is not None:
            owner = _at(spec, own_parents) or _at(_empty_spec(), own_parents)
            place = reduce(lambda outer, key: outer.setdefault(key, {}), parents, found)
            place.update({**owner, **place, name: owner.get(own_name)})
    return found


@cache
def _empty_spec() -> Json:
    """A spec that has all its parts, but no setting."""
    spec = types.ServiceSpec()
    for _, (*parents, _) in _SETTINGS:
        reduce(getattr, parents, spec).SetInParent()
    return as_json(spec)


def _at(document: Any, path: Iterable[str]) -> Any:
    return reduce(lambda outer, key: (outer or {}).get(key), path, document)


def task(
    each: types.Task, names: control.TaskNames, spec: types.ServiceSpec, networks: swarm_objects.Networks
) -> TemplateRecord:
    ours = {**as_json(each), "names": as_json(names), "job_iteration": None}
    ours["status"] = {**(ours["status"] or {}), "err": ""}  # Docker's client prints nothing for a missing one
    return paired(swarm_objects.task(each, spec, networks), ours, TIMES)


def network(found: control.GetNetworkResponse, of_host: Iterable[LocalContainer] = ()) -> TemplateRecord:
    """A network of the swarm. It lists those of the host's containers that have joined it."""
    return _with_members(swarm_objects.network(found.network), found, of_host)


def local_network(each: LocalNetwork, ours: types.Network, of_host: Iterable[LocalContainer] = ()) -> TemplateRecord:
    return _with_members(shown_network(each), control.GetNetworkResponse(network=ours), of_host)


def _with_members(shown: Json, ours: control.GetNetworkResponse, of_host: Iterable[LocalContainer]) -> TemplateRecord:
    from orchestrator.docker.networks import members

    return paired({**shown, "Containers": members(shown["Id"], of_host)}, as_json(ours), TIMES)


def file(each: types.Secret | types.Config) -> TemplateRecord:
    record = paired(swarm_objects.file(each), as_json(each), TIMES)
    if each.spec.data:  # in templates it is bytes, which `printf "%s"` shows as text
        record["Spec"]["Data"] = each.spec.data
    return record


def plugin(summary: PluginSummary) -> TemplateRecord:
    return paired(shown_plugin(summary.plugin), {**as_json(summary.plugin), **as_json(summary)})


def event(each: types.Event) -> TemplateRecord:
    return paired(swarm_objects.event(each), {"Actor": {"Attributes": UserKeys()}})


def volume(summary: control.VolumeSummary) -> TemplateRecord:
    """A volume as Docker's templates see it.

    Docker shows the volume of one host. Here that is its primary node, or else the first node that has it."""
    places = sorted(summary.nodes, key=lambda place: place.node_id != summary.home.node_id)
    place = deepcopy(places[0]) if places else control.VolumeOnNode()
    place.spec.CopyFrom(summary.spec)
    return paired(shown_volume(place), as_json(summary))
