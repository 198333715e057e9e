"""Reads the requests that create or change the swarm, nodes, overlay networks, secrets and configs. Pure.

All functions raise InvalidArgument for bad values. `swarm_objects` is the other direction.
"""

import base64
import re
from copy import deepcopy
from typing import Any

from swarm.basics.errors import InvalidArgument
from swarm.basics.names import ENROLMENT_PORT
from swarm.specs.networking.networks import set_options
from swarm.v1 import node_pb2 as node
from swarm.v1 import types_pb2 as types

from orchestrator.docker import swarm_objects
from orchestrator.docker.networks import check_ipv4
from orchestrator.docker.parts import SPAN, Json, choice_of, parsing

_DOCKERS_PREFIX_LENGTH = 24


_DOCKERS_PERIOD = 5_000_000_000  # the heartbeat period that Docker's CLI sends by default


def _enum(enum: Any, body: Json, key: str) -> Any:
    """The value of an enum that the body names."""
    return choice_of(enum).read(body[key]) if body.get(key) else 0


def apply_cluster_spec(spec: types.ClusterSpec, body: Json) -> None:
    """Changes the settings that the body has. A client sends back defaults, which must stay unset."""
    current = swarm_objects.swarm(types.Cluster(spec=spec))["Spec"]
    if (body.get("CAConfig") or {}).get("ExternalCAs"):  # ignoring it would leave the signing key on the managers
        raise InvalidArgument("external CAs are not supported; leave out --external-ca")
    if "Labels" in body:
        spec.labels.clear()
        spec.labels.update(body["Labels"] or {})
    limit = (body.get("Orchestration") or {}).get("TaskHistoryRetentionLimit")
    if limit is not None and limit != current["Orchestration"]["TaskHistoryRetentionLimit"]:
        spec.task_history_limit = limit
    dropped = {
        "Name": body.get("Name") not in (None, "", "default", spec.name),
        "TaskDefaults.LogDriver": any(((body.get("TaskDefaults") or {}).get("LogDriver") or {}).values()),
        "Orchestration.TaskHistoryRetentionLimit=0": limit == 0,
    }
    spec.without_effect[:] = filter(dropped.get, dropped)
    period = (body.get("Dispatcher") or {}).get("HeartbeatPeriod")
    if period and period != current["Dispatcher"]["HeartbeatPeriod"]:
        spec.heartbeat_period.CopyFrom(SPAN.read(period))
    expiry = (body.get("CAConfig") or {}).get("NodeCertExpiry")
    if expiry and expiry != current["CAConfig"]["NodeCertExpiry"]:
        spec.node_certificate_validity.CopyFrom(SPAN.read(expiry))
    spec.force_rotate = (body.get("CAConfig") or {}).get("ForceRotate") or spec.force_rotate
    for key, name in swarm_objects.RAFT.items():
        value = (body.get("Raft") or {}).get(key)
        if value is not None and value != getattr(spec.raft, name):
            setattr(spec.raft, name, value)
    locked = (body.get("EncryptionConfig") or {}).get("AutoLockManagers")
    if locked is not None:
        spec.autolock = locked


def read_init(body: Json) -> node.InitRequest:
    with parsing("the swarm"):
        spec = types.ClusterSpec(
            address_pools=body.get("DefaultAddrPool") or (),
            subnet_prefix_length=body.get("SubnetSize") or _DOCKERS_PREFIX_LENGTH,
            data_path_port=body.get("DataPathPort") or 0,
        )
        settings = body.get("Spec") or {}
        if any(map((settings.get("CAConfig") or {}).get, ("SigningCACert", "SigningCAKey"))):
            raise InvalidArgument(
                "a new swarm creates its own CA; replace it afterwards with `docker swarm ca --rotate`"
            )
        apply_cluster_spec(spec, settings)
        if spec.heartbeat_period.ToNanoseconds() == _DOCKERS_PERIOD:
            spec.ClearField("heartbeat_period")
        spec.autolock = spec.autolock or bool(body.get("AutoLockManagers"))
        return node.InitRequest(
            advertise_address=body.get("AdvertiseAddr") or "",
            listen_address=_listen_address(body),
            data_path_address=body.get("DataPathAddr") or "",
            spec=spec,
            availability=_enum(types.Availability, body, "Availability"),
        )


def recovered_spec(stored: types.ClusterSpec, asked: types.ClusterSpec) -> types.ClusterSpec:
    """The spec after `--force-new-cluster`: `stored` with the settings of `read_init` that an existing swarm can change."""
    spec, asked = deepcopy(stored), deepcopy(asked)
    for fixed in ("address_pools", "subnet_prefix_length", "data_path_port", "without_effect"):
        asked.ClearField(fixed)
    for duration in ("heartbeat_period", "node_certificate_validity"):
        if asked.HasField(duration):
            spec.ClearField(duration)  # a merge would mix the seconds of one with the fraction of the other
    spec.MergeFrom(asked)
    return spec


def read_join(body: Json) -> node.LocalJoinRequest:
    with parsing("the request"):
        return node.LocalJoinRequest(
            token=body.get("JoinToken") or "",
            addresses=body.get("RemoteAddrs") or (),
            data_path_address=body.get("DataPathAddr") or "",
            advertise_address=body.get("AdvertiseAddr") or "",
            listen_address=_listen_address(body),
            availability=_enum(types.Availability, body, "Availability"),
        )


def _listen_address(body: Json) -> str:
    """The request's listen address without the port, which is fixed. Empty for all addresses."""
    host = str(body.get("ListenAddr") or "").removesuffix(f":{ENROLMENT_PORT}")
    if str(body.get("AdvertiseAddr")).startswith("127."):  # no other host can join, so the port does not matter
        host = re.sub(r"^([0-9.]+):[0-9]+$", r"\1", host)
    return "" if host in ("0.0.0.0", "[::]") else host.strip("[]")


def read_node(body: Json, current_name: str) -> types.NodeSpec:
    with parsing("the node"):
        return types.NodeSpec(
            name=body.get("Name") or current_name,
            labels=body.get("Labels") or {},
            desired_role=_enum(types.NodeRole, body, "Role"),
            availability=_enum(types.Availability, body, "Availability"),
        )


def read_overlay(body: Json) -> types.NetworkSpec:
    ipam = body.get("IPAM") or {}
    driver, ranges = body.get("Driver") or "overlay", ipam.get("Config") or [{}]
    if driver != "overlay":
        raise InvalidArgument(f"driver {driver}: the swarm has overlay networks only; say --driver overlay")
    if len(ranges) > 1:
        raise InvalidArgument("a network has one subnet")
    if body.get("EnableIPv6"):
        raise InvalidArgument("overlay networks have addresses of IPv4 only")
    check_ipv4(body)
    if (body.get("ConfigFrom") or {}).get("Network"):  # its options may ask for isolation
        raise InvalidArgument("--config-from is not supported; give the subnet and the options themselves")
    dropped = {
        "IPAM.Driver": ipam.get("Driver") not in (None, "", "default"),
        "IPAM.Options": ipam.get("Options"),
        "ConfigOnly": body.get("ConfigOnly"),
        "Scope": body.get("Scope") not in (None, "", "swarm"),
    }
    spec = types.NetworkSpec(
        name=body.get("Name", ""),
        labels=body.get("Labels") or {},
        driver=driver,
        subnet=ranges[0].get("Subnet", ""),
        gateway=ranges[0].get("Gateway", ""),
        ip_range=ranges[0].get("IPRange", ""),
        aux_addresses=ranges[0].get("AuxiliaryAddresses") or {},
        internal=body.get("Internal", False),
        attachable=body.get("Attachable", False),
        ingress=body.get("Ingress", False),
        without_effect=filter(dropped.get, dropped),
    )
    set_options(spec, body.get("Options") or {})
    return spec


def read_file(body: Json) -> types.FileSpec:
    """A secret or a config."""
    with parsing("the content"):
        if (body.get("Driver") or {}).get("Name"):
            raise InvalidArgument("the managers keep it themselves; leave out the driver")
        return types.FileSpec(
            name=body.get("Name", ""),
            labels=body.get("Labels") or {},
            data=base64.b64decode(body.get("Data") or "", validate=True),
            template_driver=(body.get("Templating") or {}).get("Name", ""),
        )
