"""Translates Services into aliases, port mappings and published ports of the workloads that they select."""

from collections.abc import Sequence

from swarm.specs.services import MAX_ALIASES

from orchestrator.stacks.compose.kubernetes.document import Keys
from orchestrator.stacks.compose.kubernetes.fields import Field
from orchestrator.stacks.compose.kubernetes.internal import internal_balancer
from orchestrator.stacks.compose.kubernetes.objects import Object, Objects
from orchestrator.stacks.compose.kubernetes.pods import PROTOCOLS, Pod
from orchestrator.stacks.compose.nodes import Entrance

_POD_NAME = "statefulset.kubernetes.io/pod-name"
_PUBLIC = (
    "this load balancer is internal, but its port would be open to all; "
    "write type: ClusterIP, or leave this out if the port may be public"
)


def selected(service: Object, pods: Sequence[Pod]) -> list[Pod]:
    """Charts often give jobs the labels of their application, but jobs do not serve."""
    selector = service.spec["selector"].labels().items()
    ports = service.spec["ports"].entries()
    return [
        pod
        for pod in pods
        if selector and selector <= pod.labels.items() and not pod.is_job
        if not ports or any(target_port(port, pod) for port in ports)
    ]


def target_port(port: Field, pod: Pod) -> int:
    """The pod's port to which a Service's port leads. 0 if the pod has no port of that name."""
    port["targetPort"].accept("0")
    return pod.port(port["port"].required() if port["targetPort"].peek() in (None, "", "0") else port["targetPort"])


def first_of(pods: Sequence[Pod], at: Field) -> Pod:
    """A published port or a route leads to one service."""
    if len(pods) > 1:
        at.warn(f"the Service selects several workloads, but only {pods[0].workload.name} gets clients from outside")
    return pods[0]


def add_services(objects: Objects, pods: Sequence[Pod]) -> None:
    """Translates the Services. Call this after the routes are added."""
    host_aliases: dict[Pod, list[str]] = {}
    services = {}
    for service in objects.all("Service"):
        if not _name_one_pod(service, pods, host_aliases):
            services[service] = _backends(service, pods)
    taken = {(80, "tcp"), (443, "tcp")} if any("x-domains" in pod.service for pod in pods) else set()
    for service, backends in services.items():
        if backends and service.spec["type"].text("ClusterIP") != "ClusterIP":
            _publish(service, first_of(backends, service.spec["type"]), taken)
    for pod in pods:
        own = [service for service, backends in services.items() if pod in backends]
        if own:
            pod.service["networks"] = {"default": own[0].root.put(_attachment(pod, own))}
            pod.service["deploy"]["endpoint_mode"] = all(map(_is_headless, own)) and "dnsrr"
        if pod in host_aliases:
            attachment = pod.service.setdefault("networks", {"default": pod.workload.root.put({})})["default"]
            attachment.value["x-host-aliases"] = host_aliases[pod]
        for service, backends in services.items():
            if service.name == pod.key and backends:
                _check_short_name(service, pod, backends)


def _is_headless(service: Object) -> bool:
    return bool(service.spec["clusterIP"].peek() == "None")


def _backends(service: Object, pods: Sequence[Pod]) -> list[Pod]:
    spec = service.spec
    kind = spec["type"].word("ClusterIP", "NodePort", "LoadBalancer", "ExternalName")
    if kind == "ExternalName" or not spec["selector"]:
        service.root.refuse("a name can only lead to workloads; give the clients the real address, and leave this out")
        return []
    if not (found := [pod for pod in selected(service, pods) if not pod.service["network_mode"]]):
        service.root.warn("ignored: it selects no workload with a network of its own and these ports")
        return []
    return found


def _name_one_pod(service: Object, pods: Sequence[Pod], host_aliases: dict[Pod, list[str]]) -> bool:
    """Charts select one pod of a StatefulSet to give clients its primary. Returns whether the Service does that."""
    spec, selector = service.spec, service.spec["selector"].labels()
    hostname = selector.pop(_POD_NAME, "")
    sets = (each for each in pods if each.workload.kind == "StatefulSet" and not each.service["network_mode"])
    pod = next((each for each in sets if each.workload.name == hostname.rpartition("-")[0]), None)
    if pod is None or not selector.items() <= pod.labels.items():
        return False
    names = _names(service, pod)
    if service.name == pod.key:  # in a stack, the short name of a service wins over aliases
        names.append(f"{pod.document.stack}_{pod.key}")
    known = host_aliases.setdefault(pod, [])
    if len(known) + len(names) > MAX_ALIASES:
        service.root.warn(f"ignored: the workload has too many names; give the clients the host name {hostname}")
        return True
    known += [f"{name}:{hostname}" for name in names]
    if spec["type"].text("ClusterIP") != "ClusterIP":
        service.root.warn("a published port cannot lead to one pod, so only clients in the stack reach it")
    for port in spec["ports"].entries():
        port.accept()
        if (target := target_port(port, pod)) != port["port"].number():
            port.warn(f"the name of one pod maps no ports; its clients must use port {target}")
    return True


def _publish(service: Object, pod: Pod, taken: set[tuple[int, str]]) -> None:
    """Publishes the ports of a LoadBalancer or NodePort Service.

    In Kubernetes, each load balancer has an address of its own. Here they share the ports of the nodes."""
    spec = service.spec
    guards = [field for name, field in service.annotations.pairs().items() if name.endswith("source-ranges")]
    for guard in filter(None, (spec["loadBalancerSourceRanges"], *guards)):
        guard.accept()
        if guard.peek() not in ("0.0.0.0/0", ["0.0.0.0/0"]):
            guard.refuse("the port would be open to all; leave this out, and use a firewall")
    entrances = set()
    for port in spec["ports"].entries():
        if not target_port(port, pod):
            continue
        field = port["port" if spec["type"].text() == "LoadBalancer" else "nodePort"]
        published, protocol = field.number(), port["protocol"].choice(PROTOCOLS)
        if published and (published, protocol) in taken:
            field.warn("another Service or a route has this port, so the swarm chooses one; `stack services` shows it")
            published = 0
        taken.add((published, protocol))
        keys = {"target": target_port(port, pod), "published": published or None, "protocol": protocol}
        pod.service["ports"].append(port.put(keys))
        entrances.add(Entrance(target_port(port, pod), protocol, published))
    for mark in internal_balancer(service):
        mark.gap(_PUBLIC, {pod.key}, entrances.__contains__)


def _attachment(pod: Pod, services: list[Object]) -> Keys:
    domain = pod.controller["serviceName"] or pod.spec["subdomain"]
    keys: Keys = {"aliases": [], "x-task-aliases": []}
    targets: dict[tuple[int, str], int] = {}
    for service in sorted(services, key=lambda each: each.name != domain.peek()):
        keys["x-task-aliases" if _is_headless(service) else "aliases"] += _names(service, pod)
        if _is_headless(service):
            domain.accept(service.name)
            service.spec["publishNotReadyAddresses"].accept()
            service.spec["ports"].accept()  # clients connect straight to the tasks
            continue
        for port in service.spec["ports"].entries():
            port["name"].accept()
            key, target = (port["port"].required().number(), port["protocol"].choice(PROTOCOLS)), target_port(port, pod)
            if not target:
                port.warn(f"ignored: {pod.workload.name} has no port of this name")
            elif targets.setdefault(key, target) != target:
                port["port"].warn(
                    f"inside the stack this leads to port {targets[key]}, as in another Service; change one"
                )
    keys["x-ports"] = [f"{port}:{target}/{protocol}" for (port, protocol), target in targets.items() if port != target]
    return keys


def _names(service: Object, pod: Pod) -> list[str]:
    """The DNS names of a Service.

    The full name comes first, for `hostname -f`. Without a namespace, the name of the stack counts as one too."""
    namespaces = (
        [service.namespace] if service.namespace else dict.fromkeys((pod.objects.namespace, pod.document.stack))
    )
    ends = (".svc.cluster.local", ".svc", "")
    return [*(f"{service.name}.{namespace}{end}" for namespace in namespaces for end in ends), service.name]


def _check_short_name(service: Object, pod: Pod, backends: Sequence[Pod]) -> None:
    """Refuses or warns if the Service's short name would lead elsewhere than in Kubernetes.

    In a stack, the name of a service wins over the aliases of others."""
    name = service.root["metadata"]["name"]
    if pod not in backends:
        name.refuse(f"this name would lead to the {pod.workload.kind} {pod.key}, which is not selected; rename that")
    elif len(backends) > 1 or (_is_headless(service) and not pod.service["deploy"]["endpoint_mode"]):
        name.warn(f"without its namespace, this name leads to one address, that of the {pod.workload.kind} {pod.key}")
