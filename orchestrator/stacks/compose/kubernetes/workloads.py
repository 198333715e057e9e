"""Translates a workload into a service for its main container, and one for each sidecar."""

from collections.abc import Iterator

from orchestrator.stacks.compose.kubernetes.autoscalers import autoscaling
from orchestrator.stacks.compose.kubernetes.containers import as_service, as_step, resources
from orchestrator.stacks.compose.kubernetes.document import Keys
from orchestrator.stacks.compose.kubernetes.fields import Field
from orchestrator.stacks.compose.kubernetes.placement import placement
from orchestrator.stacks.compose.kubernetes.pods import PROTOCOLS, Pod
from orchestrator.stacks.compose.kubernetes.volumes import hold_volumes
from orchestrator.stacks.compose.nodes import Node

BACKOFF_LIMIT = 6  # the default of Kubernetes


def add_workload(pod: Pod) -> None:
    spec, document = pod.spec, pod.document
    _check_pod(pod)
    main, *sidecars = pod.containers
    deploy = {
        **(_job(pod) if pod.is_job else _long_running(pod)),
        "labels": _labels(pod.workload.root["metadata"]["labels"].pairs()),
        "placement": placement(pod),
    }
    # Charts change these annotations to replace the pods.
    checksums = {name: value for name, value in pod.metadata["annotations"].pairs().items() if "checksum" in name}
    hostname = spec["hostname"].name() if spec["hostname"] else ""

    def service(container: Field) -> Keys:
        return {
            **as_service(container, pod),
            "pid": spec["hostPID"].flag() and "host",
            "ipc": spec["hostIPC"].flag() and "host",
            "hostname": hostname or (pod.workload.kind in ("StatefulSet", "Pod") and pod.name),
            "labels": _labels(pod.metadata["labels"].pairs() | checksums),
            "deploy": {**deploy, "resources": resources(container)},
        }

    steps = [each.put(as_step(each, pod)) for each in pod.steps]
    pod.service |= {**service(main), **_network(pod), "pre_start": steps}
    document.add("services", pod.key, main, pod.service)
    others = [step.value["x-container"].value for step in steps]
    for sidecar in sidecars:
        if pod.is_job:
            sidecar.refuse("a job has one container; make this an init container, or a workload of its own")
        elif sidecar["restartPolicy"]:
            sidecar["restartPolicy"].warn("this sidecar starts after the init containers and the main container")
        others.append({**service(sidecar), "network_mode": f"service:{pod.key}", "x-shares-task-id": True})
        others[-1]["deploy"].pop("x-autoscale", None)  # it follows the main container
        document.add("services", document.key(f"{pod.key}_{sidecar['name'].text()}"), sidecar, others[-1])
    hold_volumes(pod.service, others, main["name"])


def _check_pod(pod: Pod) -> None:
    for name in ("name", "namespace"):
        pod.metadata[name].accept()  # Kubernetes ignores those of a template too


def _labels(labels: dict[str, Field]) -> Keys:
    return {name: value.put(value.text()) for name, value in labels.items()}


def _long_running(pod: Pod) -> Keys:
    """The `deploy` keys of a workload that is no job. Without an order, the swarm's safe updates choose it."""
    kind, spec = pod.workload.kind, pod.controller
    pod.spec["restartPolicy"].word("Always")
    spec["selector"].accept()  # tasks belong to their service
    is_ordered = kind == "StatefulSet" and spec["podManagementPolicy"].word("OrderedReady", "Parallel") != "Parallel"
    strategy = spec["strategy" if kind == "Deployment" else "updateStrategy"]
    strategy["type"].accept("RollingUpdate", "Recreate")
    strategy["rollingUpdate"]["maxSurge"].accept("0")
    is_recreated = strategy["type"].peek() == "Recreate"
    update: Keys = {}
    if is_recreated or kind in ("StatefulSet", "Pod") or strategy["rollingUpdate"]["maxSurge"].peek() == "0":
        update = {"order": "stop-first", "parallelism": 0 if is_recreated else 1}
    keys: Keys = {"rollback_config": update, "update_config": {**update, "failure_action": update and "rollback"}}
    if seconds := spec["minReadySeconds"].number():
        keys["update_config"]["monitor"] = f"{seconds}s"
    if kind == "DaemonSet":
        return {"mode": "global", **keys}
    keys["x-ordered"] = is_ordered
    if spec["replicas"].peek() is not None:
        keys["replicas"] = spec["replicas"].put(spec["replicas"].number(1))
    return {**keys, **autoscaling(pod)}


def _job(pod: Pod) -> Keys:
    spec, outer = pod.controller, pod.workload.spec
    retries = pod.spec["restartPolicy"].word("Never", "OnFailure") == "OnFailure"
    attempts = spec["backoffLimit"].number(BACKOFF_LIMIT if retries or pod.workload.kind != "Pod" else 0)
    parallelism, deadline = spec["parallelism"].number(1), spec["activeDeadlineSeconds"].number()
    completions = spec["completions"].number(parallelism)
    keys: Keys = {
        "mode": "replicated-job",
        "replicas": 0 if outer["suspend"].flag() or not parallelism else completions,
        "x-max-concurrent": parallelism if parallelism < completions else None,
        "x-timeout": f"{deadline}s" if deadline else None,
        "restart_policy": {"condition": "on-failure", "max_attempts": attempts} if attempts else {"condition": "none"},
    }
    if pod.workload.kind == "CronJob":
        outer["jobTemplate"]["metadata"]["labels"].accept()
        late = outer["startingDeadlineSeconds"].number()
        keys["x-schedule"] = outer["schedule"].put({
            "cron": outer["schedule"].required().text().replace("?", "*"),
            "time_zone": outer["timeZone"].text(),
            "concurrency": outer["concurrencyPolicy"].word("Allow", "Forbid", "Replace").lower(),
            "catch_up": f"{late}s" if late else None,
        })  # fmt: skip
    return keys


def _network(pod: Pod) -> Keys:
    spec, dns = pod.spec, pod.spec["dnsConfig"]
    if on_host := spec["hostNetwork"].flag():
        spec["hostNetwork"].warn("on the node's network, the names of Services do not resolve")
    hosts, sysctls = spec["hostAliases"].entries(), spec["securityContext"]["sysctls"].entries()
    options = ((each["name"].text(), each["value"].text()) for each in dns["options"].entries())
    ports = list(_host_ports(pod))
    return {
        "network_mode": on_host and "host",
        "ports": [] if on_host else ports,
        "extra_hosts": [f"{name}={each['ip'].text()}" for each in hosts for name in each["hostnames"].texts()],
        "dns": dns["nameservers"].texts(),
        "dns_search": dns["searches"].texts(),
        "dns_opt": [f"{name}:{value}" if value else name for name, value in options],
        "sysctls": {each["name"].text(): each["value"].text() for each in sysctls},
    }


def _host_ports(pod: Pod) -> Iterator[Node]:
    for port in (port for each in pod.containers for port in each["ports"].entries()):
        port["name"].accept()
        keys = {"target": port["containerPort"].number(), "protocol": port["protocol"].choice(PROTOCOLS)}
        if published := port["hostPort"].number():
            yield port.put({**keys, "published": published, "host_ip": port["hostIP"].text(), "mode": "host"})
