"""The fields that Docker's client gives the rows of a list, for `--format`. Pure.

Each function takes an object in Docker's JSON, as the client does. Our own tables say more.
"""

import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from datetime import datetime
from typing import Any

from swarm.network.addresses import bracketed
from swarm.specs.images.references import split_reference
from swarm.specs.networking.ports import describe, each_port, port_key, span
from swarm.v1.types_pb2 import PUBLISH_MODE_HOST, Cluster, PortConfig

from orchestrator.cli.formatting.records import TemplateRecord, paired
from orchestrator.docker.authority import tls_info
from orchestrator.docker.times import human_duration
from orchestrator.wording import words

type Json = Mapping[str, Any]
NOT_KNOWN = "N/A"
_MODES = {
    "Replicated": "replicated",
    "Global": "global",
    "ReplicatedJob": "replicated job",
    "GlobalJob": "global job",
}


def node(shown: Json, here: str, cluster: Cluster | None) -> TemplateRecord:
    manager = shown.get("ManagerStatus")
    fields = {
        "Self": shown["ID"] == here,
        "Hostname": shown["Description"]["Hostname"],
        "Status": shown["Status"]["State"].capitalize(),
        "Availability": shown["Spec"]["Availability"].capitalize(),
        "ManagerStatus": "" if not manager else "Leader" if manager["Leader"] else manager["Reachability"].capitalize(),
        "EngineVersion": shown["Description"]["Engine"]["EngineVersion"],
        "TLSStatus": _tls_status(shown["Description"]["TLSInfo"], cluster),
    }
    return TemplateRecord(fields, shown)


def _tls_status(of_node: Json, cluster: Cluster | None) -> str:
    if cluster is None or not cluster.ca.certificate_pem:
        return "Unknown"
    return "Ready" if of_node == paired(tls_info(cluster)) else "Needs Rotation"


def service(shown: Json, ports: Iterable[PortConfig]) -> TemplateRecord:
    """`ports` are the published ports with their addresses, which Docker's JSON lacks."""
    spec = shown["Spec"]
    fields = {
        "Mode": next(_MODES[mode] for mode in spec["Mode"]),
        "Replicas": _replicas(spec, shown["ServiceStatus"]),
        "Image": _without_digest(spec["TaskTemplate"]["ContainerSpec"]["Image"]),
        "Ports": ", ".join(_ingress_ports(ports)),
    }
    return TemplateRecord(fields, shown)


def _replicas(spec: Json, status: Json) -> str:
    mode, desired, completed = spec["Mode"], status["DesiredTasks"], status["CompletedTasks"]
    text = f"{status['RunningTasks']}/{desired}"
    if "ReplicatedJob" in mode:
        return f"{text} ({completed}/{mode['ReplicatedJob']['TotalCompletions']} completed)"
    if "GlobalJob" in mode:
        return f"{text} ({completed}/{desired + completed} completed)"
    most = spec["TaskTemplate"].get("Placement", {}).get("MaxReplicas")
    return f"{text} (max {most} per node)" if most and "Replicated" in mode else text


def _without_digest(image: str) -> str:
    """An image that has no tag keeps its digest."""
    reference = split_reference(image)
    return reference.familiar if reference.tag else image


def _ingress_ports(entries: Iterable[PortConfig]) -> Iterator[str]:
    """Shows the ingress ports as `*:8080->80/tcp`, or with their address. Consecutive ports become a range."""
    found = sorted(
        (port_key(port)[0], _address(port), port.published_port, port.target_port)
        for port in each_port(entries)
        if port.mode != PUBLISH_MODE_HOST
    )
    ranges: list[list[tuple[str, str, int, int]]] = []
    for port in found:
        protocol, address, outside, inside = port
        if ranges and ranges[-1][-1] in ((protocol, address, outside - 1, target) for target in (inside, inside - 1)):
            ranges[-1].append(port)
        else:
            ranges.append([port])
    for each in ranges:
        (protocol, address, outside, inside), (*_, last_outside, last_inside) = each[0], each[-1]
        yield f"{address}:{span(outside, last_outside - outside)}->{span(inside, last_inside - inside)}/{protocol}"


def _address(port: PortConfig) -> str:
    return bracketed(port.host_ip) or "*"


def task(shown: Json, name: str, ports: Iterable[PortConfig], *, whole: bool) -> TemplateRecord:
    status, image = shown["Status"], shown["Spec"]["ContainerSpec"]["Image"]
    fields = {
        "Name": name,
        "Image": image if whole else _without_digest(image),
        "DesiredState": shown["DesiredState"].capitalize(),
        "CurrentState": f"{status['State'].capitalize()} {_ago(status['Timestamp']).lower()}",
        "Ports": ",".join(describe([port]) for port in each_port(ports)),
    }
    return TemplateRecord(fields, shown)


def network(shown: Json) -> TemplateRecord:
    fields = {
        "Driver": shown["Driver"],
        "Scope": shown["Scope"],
        "CreatedAt": str(shown["Created"]),
        **{name: str(shown.get(f"Enable{name}", False)).lower() for name in ("IPv4", "IPv6")},
        "Internal": str(shown["Internal"]).lower(),
    }
    return TemplateRecord(fields, shown)


def file(shown: Json) -> TemplateRecord:
    fields = {
        "ID": shown["ID"],
        "Driver": "",
        "CreatedAt": _ago(shown["CreatedAt"]),
        "UpdatedAt": _ago(shown["UpdatedAt"]),
    }
    return TemplateRecord(fields, shown)


def volume(shown: Json, *, has_size: bool) -> TemplateRecord:
    fields = {
        **{name: shown[name] for name in ("Driver", "Scope", "Mountpoint")},
        **dict.fromkeys(("Availability", "Group", "Links", "Status"), NOT_KNOWN),
        **({} if has_size else {"Size": NOT_KNOWN}),
    }
    return TemplateRecord(fields, shown)


def image(shown: Json, repository: str, ours: Json) -> TemplateRecord:
    """The row of an image under one of its names."""
    digests = map(split_reference, shown["RepoDigests"])
    fields = {
        "Repository": repository,
        "Digest": next((each.digest for each in digests if each.name == repository), "<none>"),
        "CreatedAt": _local_time(shown["Created"]),
        "CreatedSince": _since(shown["Created"]),
        "Containers": NOT_KNOWN if shown["Containers"] < 0 else str(shown["Containers"]),
        "VirtualSize": _size(shown["Size"]),
        **dict.fromkeys(("SharedSize", "UniqueSize"), NOT_KNOWN),
    }
    return TemplateRecord(fields, paired(shown, ours))


def container(shown: Json, *, whole: bool) -> TemplateRecord:
    mounts = shown["Mounts"]
    size, virtual = shown.get("SizeRw", 0), shown.get("SizeRootFs", 0)
    fields = {
        "State": shown["State"],
        "CreatedAt": _local_time(shown["Created"]),
        "RunningFor": _since(shown["Created"]),
        "Networks": ",".join(shown["NetworkSettings"]["Networks"]),
        "Mounts": ",".join(words.shorten(each.get("Name") or each["Source"], 15, whole) for each in mounts),
        "LocalVolumes": str(sum(each.get("Driver") == "local" for each in mounts)),
        "Size": words.size(size) + (f" (virtual {words.size(virtual)})" if virtual else ""),
        "Platform": None,
    }
    return TemplateRecord(fields, shown)


def plugin(shown: Json) -> TemplateRecord:
    fields = {name: shown[name] for name in ("Enabled", "PluginReference")}
    return TemplateRecord(fields, shown)


def memory_usage(used: int, limit: int) -> str:
    return " / ".join(_size(count, 1024, ("B", "KiB", "MiB", "GiB", "TiB")) for count in (used, limit))


def disk_usage(count: int, size: int, reclaimable: int) -> Json:
    share = f" ({100 * reclaimable // size}%)" if size else ""
    return {"TotalCount": str(count), "Size": _size(size), "Reclaimable": f"{_size(reclaimable)}{share}"}


def _size(count: float, base: int = 1000, units: Sequence[str] = ("B", "kB", "MB", "GB", "TB")) -> str:
    """Writes a size with four digits, where `words.size` has three."""
    power = sum(count >= base**each for each in range(1, len(units)))
    return f"{count / base**power:.4g}{units[power]}"


def _ago(moment: str) -> str:
    return _since(datetime.fromisoformat(moment).timestamp())


def _since(seconds: float) -> str:
    return f"{human_duration(time.time() - seconds)} ago"


def _local_time(seconds: int) -> str:
    return time.strftime("%Y-%m-%d %H:%M:%S %z %Z", time.localtime(seconds))
