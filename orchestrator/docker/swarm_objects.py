"""The swarm's objects in Docker's JSON. Pure."""

import base64
from collections.abc import Iterable, Mapping

from swarm.basics.names import PREDEFINED_NETWORKS, VXLAN_PORT
from swarm.rules.desired_states import desired_state
from swarm.rules.task_causes import cause_of
from swarm.specs.previous_specs import recorded_spec
from swarm.specs.scheduling.modes import is_job
from swarm.specs.syntax.wording import enum_word
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types

from orchestrator.docker.authority import tls_info
from orchestrator.docker.info import MACHINES, drivers, joined_at
from orchestrator.docker.parts import PORTS, Json, generic_resource, ignored
from orchestrator.docker.service_spec import shown_spec, with_current_replicas
from orchestrator.docker.times import when

DAY = 86_400_000_000_000  # nanoseconds
RAFT = {  # Docker's names for the fields of RaftSettings
    "SnapshotInterval": "snapshot_interval",
    "LogEntriesForSlowFollowers": "kept_entries",
    "KeepOldSnapshots": "kept_snapshots",
    "ElectionTick": "election_tick",
    "HeartbeatTick": "heartbeat_tick",
}
_ONLY_STORED = ("KeepOldSnapshots", "ElectionTick", "HeartbeatTick")
_ENDED_UPDATES = (types.UPDATE_STATE_COMPLETED, types.UPDATE_STATE_ROLLBACK_COMPLETED)
_UNPLACED = (types.TASK_CAUSE_NO_SUITABLE_NODE, types.TASK_CAUSE_AWAITS_DATA)
_VNI_OPTION = "com.docker.network.driver.overlay.vxlanid_list"
type Networks = Mapping[str, types.Network]  # by id


def _head(id_: str, meta: types.Meta) -> Json:
    return {
        "ID": id_,
        "Version": {"Index": meta.version},
        "CreatedAt": when(meta.created_at),
        "UpdatedAt": when(meta.updated_at),
    }


# ---------------------------------------------------------------------------------------------------------------- nodes


def node(
    each: types.Node, members: Iterable[control.RaftMemberInfo] = (), cluster: types.Cluster | None = None
) -> Json:
    """The node as Docker's API shows it. `members`: the managers as the leader sees them. `TLSInfo` needs the `cluster`."""
    described, member = each.description, next((one for one in members if one.node_id == each.id), None)
    plugins = {**drivers(), "Volume": _volume_drivers(described)}
    found = {
        **_head(each.id, each.meta),
        "Spec": node_spec(each),
        "Description": {
            "Hostname": described.hostname,
            "Platform": {"Architecture": machine(described.architecture), "OS": described.os or "linux"},
            "Resources": {
                "NanoCPUs": described.resources.nano_cpus,
                "MemoryBytes": described.resources.memory_bytes,
                "GenericResources": list(map(generic_resource, described.resources.generic)),
            },
            "Engine": {
                "EngineVersion": described.engine_version,
                "Labels": dict(described.engine_labels),
                "Plugins": [{"Type": kind, "Name": name} for kind, names in plugins.items() for name in names],
            },
            "TLSInfo": tls_info(cluster or types.Cluster(), each),
        },
        "Status": {
            "State": enum_word(types.NodeState.DESCRIPTOR, each.status.state) or "unknown",
            "Message": each.status.message,
            "Addr": described.address,
        },
    }
    if each.role == types.NODE_ROLE_MANAGER:
        found["ManagerStatus"] = {
            "Leader": member is not None and member.leader,
            "Reachability": "reachable" if member is not None and member.reachable else "unreachable",
            "Addr": joined_at(each.manager.address),
        }
    return found


def _volume_drivers(described: types.NodeDescription) -> list[str]:
    return ["local", *(driver.name for driver in described.volume_drivers if driver.ready)]


def node_spec(each: types.Node) -> Json:
    return {
        "Name": each.spec.name,
        "Labels": dict(each.spec.labels),
        "Role": enum_word(types.NodeRole.DESCRIPTOR, each.spec.desired_role or each.role) or "worker",
        "Availability": enum_word(types.Availability.DESCRIPTOR, each.spec.availability) or "active",
    }


def machine(architecture: str) -> str:
    return MACHINES.get(architecture, architecture)


# -------------------------------------------------------------------------------------------------------------- services


def service(summary: control.ServiceSummary, networks: Networks) -> Json:
    each = summary.service
    spec = shown_spec(with_current_replicas(summary))
    found = {
        **_head(each.id, each.meta),
        "Spec": spec,
        "Endpoint": {
            "Spec": spec["EndpointSpec"],
            "Ports": PORTS.show(each.published_ports),
            "VirtualIPs": [
                {"NetworkID": ip.network_id, "Addr": with_prefix(ip.address, networks.get(ip.network_id))}
                for ip in each.virtual_ips
            ],
        },
        "ServiceStatus": {
            "RunningTasks": summary.running,
            "DesiredTasks": _desired_tasks(summary),
            "CompletedTasks": summary.completed,
        },
    }
    if each.update_status.state:
        found["UpdateStatus"] = {
            "State": enum_word(types.UpdateState.DESCRIPTOR, each.update_status.state).replace("-", "_"),
            "StartedAt": when(each.update_status.started_at),
            "Message": each.update_status.message,
        }
    if each.update_status.state in _ENDED_UPDATES:
        found["UpdateStatus"]["CompletedAt"] = when(each.update_status.completed_at)
    if is_job(each.spec) and each.runs:
        found["JobStatus"] = {
            "JobIteration": {"Index": each.runs[-1].number},
            "LastExecution": when(each.runs[-1].started_at),
        }
    return found


def _desired_tasks(summary: control.ServiceSummary) -> int:
    """The number of desired tasks, as Docker counts it.

    Of a job, Docker counts only the tasks that may run at once. Clients add those that have completed."""
    mode = summary.service.spec.mode
    if mode.HasField("replicated_job"):
        return min(mode.replicated_job.max_concurrent or summary.desired, summary.desired)
    return max(0, summary.desired - summary.completed) if mode.HasField("global_job") else summary.desired


def previous_spec(each: types.Service, of_revisions: Mapping[str, types.ServiceSpec]) -> Json:
    """The spec to which `docker service rollback` returns. `of_revisions`: the specs of revisions, by id.

    Without one it is the current spec, because templates fail at an object that is missing."""
    return shown_spec(recorded_spec(each, of_revisions) or of_revisions.get(each.previous_revision_id, each.spec))


def with_prefix(address: str, of: types.Network | None) -> str:
    """The address with the length of its network's prefix, without which clients refuse it."""
    return f"{address}/{of.subnet.partition('/')[2] if of is not None and of.subnet else 32}"


def task(each: types.Task, spec: types.ServiceSpec, networks: Networks) -> Json:
    """The task as Docker's API shows it. `spec`: that of the task's revision."""
    found = {
        **_head(each.id, each.meta),
        "Labels": {},
        "Spec": {key: value for key, value in shown_spec(spec)["TaskTemplate"].items() if key != "Runtime"},
        "ServiceID": each.service_id,
        "NodeID": each.node_id,
        "Status": _task_status(each),
        "DesiredState": desired_state(each),
        "NetworksAttachments": [
            {"Network": attached_network(networks[one.network_id]), "Addresses": [one.address]}
            for one in each.attachments
            if one.network_id in networks
        ],
        "GenericResources": [generic_resource(held) for held in each.resources if held.count],
        "Volumes": None,
    }
    if each.slot:
        found["Slot"] = each.slot
    if each.run:
        found["JobIteration"] = {"Index": each.run}
    return found


def _task_status(each: types.Task) -> Json:
    status, container = each.status, each.status.container
    found: Json = {
        "Timestamp": when(status.at),
        "State": _task_state(status.state),
        "Message": status.message or _task_state(status.state),
        "PortStatus": {"Ports": PORTS.show(each.host_ports)} if each.host_ports else {},
    }
    if error := status.message if cause_of(status) in _UNPLACED else status.error:  # `service ps` shows no messages
        found["Err"] = error
    if each.node_id:
        id_ = "" if status.state == types.TASK_STATE_REJECTED else container.container_id
        found["ContainerStatus"] = {"ContainerID": id_, "PID": container.pid, "ExitCode": container.exit_code}
    return found


def _task_state(state: types.TaskState.ValueType) -> str:
    return enum_word(types.TaskState.DESCRIPTOR, state) or "new"


# -------------------------------------------------------------------------------------------------------------- networks


def network(each: types.Network) -> Json:
    optional = {"IPRange": each.spec.ip_range, "AuxiliaryAddresses": dict(each.spec.aux_addresses)}
    addresses = {"Subnet": each.subnet, "Gateway": each.gateway, **{key: one for key, one in optional.items() if one}}
    return {
        "Name": each.spec.name,
        "Id": each.id,
        "Created": when(each.meta.created_at),
        "Scope": "swarm",
        "Driver": each.spec.driver or "overlay",
        "EnableIPv6": False,
        "IPAM": {"Driver": "default", "Options": None, "Config": [addresses] if each.subnet else []},
        "Internal": each.spec.internal,
        "Attachable": each.spec.attachable,
        "Ingress": each.spec.ingress,
        "ConfigFrom": {"Network": ""},
        "ConfigOnly": False,
        "Containers": {},
        "Options": _driver_options(each),
        "Labels": dict(each.spec.labels),
    }


def _driver_options(each: types.Network) -> dict[str, str]:
    return {**each.spec.options, **({_VNI_OPTION: str(each.vni)} if each.vni else {})}


def predefined_networks() -> list[types.Network]:
    """The networks `host` and `none`. Services may name them, but the managers have no objects for them."""
    return [
        types.Network(id=name, spec=types.NetworkSpec(name=name, driver={"none": "null"}.get(name, name)))
        for name in PREDEFINED_NETWORKS
    ]


def attached_network(each: types.Network) -> Json:
    """A network as it appears in a task."""
    ipam = {"Driver": {"Name": "default"}, "Configs": [{"Subnet": each.subnet, "Gateway": each.gateway}]}
    return {
        **_head(each.id, each.meta),
        "Spec": {
            "Name": each.spec.name,
            "Labels": dict(each.spec.labels),
            "DriverConfiguration": {"Name": "overlay"},
            "Ingress": each.spec.ingress,
            "Attachable": each.spec.attachable,
            "Internal": each.spec.internal,
            "IPAMOptions": ipam,
            "Scope": "swarm",
        },
        "DriverState": {"Name": "overlay", "Options": _driver_options(each)},
        "IPAMOptions": ipam,
    }


# --------------------------------------------------------------------------------------------------- secrets and configs


def file(each: types.Secret | types.Config) -> Json:
    """A secret or a config. The managers leave out the content of secrets."""
    spec: Json = {"Name": each.spec.name, "Labels": dict(each.spec.labels)}
    if each.spec.data:
        spec["Data"] = base64.b64encode(each.spec.data).decode()
    if each.spec.template_driver:
        spec["Templating"] = {"Name": each.spec.template_driver}
    return {**_head(each.id, each.meta), "Spec": spec}


def event(each: types.Event) -> Json:
    attributes = dict(each.attributes)
    for key in ("updatestate.old", "updatestate.new"):
        if state := attributes.pop(key, ""):
            attributes[key] = state.replace(" ", "_")
    return {
        "Type": each.type,
        "Action": each.action,
        "Actor": {"ID": each.id, "Attributes": attributes},
        "scope": "swarm",
        "time": each.at.seconds,
        "timeNano": each.at.ToNanoseconds(),
    }


def described(info: control.GetInfoResponse, cluster: types.Cluster, nodes: Iterable[types.Node]) -> Json:
    """The swarm's part of `docker info`. The host is that of the manager that responded."""
    known = {each.id: each for each in nodes}
    here = known.get(info.node_id, types.Node()).description
    managers = [each for each in known.values() if each.role == types.NODE_ROLE_MANAGER]
    return {
        "ID": info.node_id,
        "Name": here.hostname,
        "ServerVersion": info.version,
        "OperatingSystem": "Linux",
        "OSType": "linux",
        "OSVersion": "",
        "Architecture": machine(here.architecture),
        "KernelVersion": here.kernel,
        "NCPU": here.resources.nano_cpus // 1_000_000_000,
        "MemTotal": here.resources.memory_bytes,
        "Driver": "overlay",
        "DriverStatus": [],
        "LoggingDriver": "json-file",
        "Labels": [f"{key}={value}" for key, value in here.engine_labels.items()],
        "Plugins": {**drivers(), "Volume": _volume_drivers(here), "Authorization": None},
        "RegistryConfig": {"IndexConfigs": {}, "InsecureRegistryCIDRs": [], "Mirrors": []},
        "Warnings": _warnings(cluster.spec),
        "Swarm": {
            "NodeID": info.node_id,
            "NodeAddr": here.address,
            "LocalNodeState": "active",
            "ControlAvailable": True,
            "Error": "" if info.leader_id else "the managers have no leader",
            "RemoteManagers": [{"NodeID": each.id, "Addr": joined_at(each.manager.address)} for each in managers],
            "Nodes": info.nodes,
            "Managers": info.managers,
            "Cluster": swarm(cluster),
        },
    }


def _warnings(spec: types.ClusterSpec) -> list[str]:
    """Warnings about the swarm's settings that have no effect.

    The responses to `docker swarm init` and `update` have no place for them."""
    stored = (f"Raft.{key}" for key in _ONLY_STORED if getattr(spec.raft, RAFT[key]))
    return [f"WARNING: the swarm's {warning}" for warning in ignored([*spec.without_effect, *stored])]


def swarm(cluster: types.Cluster) -> Json:
    return {
        **_head(cluster.id, cluster.meta),
        "Spec": {
            "Name": cluster.spec.name,
            "Labels": dict(cluster.spec.labels),
            "Orchestration": {"TaskHistoryRetentionLimit": cluster.spec.task_history_limit or 5},
            "Raft": {key: value for key, name in RAFT.items() if (value := getattr(cluster.spec.raft, name))},
            "Dispatcher": {"HeartbeatPeriod": cluster.spec.heartbeat_period.ToNanoseconds() or 1_000_000_000},
            "CAConfig": {
                "NodeCertExpiry": cluster.spec.node_certificate_validity.ToNanoseconds() or 90 * DAY,
                "ForceRotate": cluster.spec.force_rotate,
            },
            "TaskDefaults": {},
            "EncryptionConfig": {"AutoLockManagers": cluster.spec.autolock},
        },
        "TLSInfo": tls_info(cluster),
        "RootRotationInProgress": bool(cluster.ca.cross_signed_pem),
        "DefaultAddrPool": list(cluster.spec.address_pools) or ["10.0.0.0/8"],
        "DataPathPort": cluster.spec.data_path_port or VXLAN_PORT,
        "SubnetSize": cluster.spec.subnet_prefix_length or 20,
    }
