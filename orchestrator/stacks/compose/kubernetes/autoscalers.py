"""Translates a HorizontalPodAutoscaler into the replicas and `x-autoscale` of its workload.

A service that exists without autoscaling keeps its replicas until a user turns it on.
"""

from collections.abc import Iterator

from orchestrator.stacks.compose.kubernetes.document import Keys
from orchestrator.stacks.compose.kubernetes.environment import MILLI
from orchestrator.stacks.compose.kubernetes.fields import Field
from orchestrator.stacks.compose.kubernetes.objects import AUTOSCALER
from orchestrator.stacks.compose.kubernetes.pods import Pod

DEFAULT_UTILIZATION = 80  # percent, as in Kubernetes


def autoscaling(pod: Pod) -> Keys:
    """The keys of `deploy`. Empty if the workload keeps its own number of replicas."""
    for scaler in pod.objects.all(AUTOSCALER):
        target = scaler.spec["scaleTargetRef"]
        if (target["kind"].peek(), target["name"].peek()) != (pod.workload.kind, pod.workload.name):
            continue
        scaler.is_used, name = True, f"{pod.document.stack}_{pod.key}"
        target.accept()
        lowest, highest = max(1, scaler.spec["minReplicas"].number(1)), scaler.spec["maxReplicas"].number()
        cpus = min(_cpu_targets(scaler.spec, pod), default=0)
        if not cpus:
            scaler.root.warn("ignored: only a target for CPUs applies, and a percentage needs requests.cpu")
        elif not pod.document.installed.may_autoscale(name):
            highest = max(highest, pod.controller["replicas"].number(1))
            scaler.root.warn(
                "ignored, so the replicas stay as they are; to apply it, run `swarmctl service update "
                f"--autoscale-max {highest} --autoscale-cpu {cpus:g} {name}`, and deploy again"
            )
        else:
            return {
                "replicas": scaler.spec["minReplicas"].put(lowest if pod.controller["replicas"].number(1) else 0),
                "x-autoscale": scaler.spec.put({"max": scaler.spec["maxReplicas"].put(highest), "cpus": cpus}),
            }
    return {}


def _cpu_targets(spec: Field, pod: Pod) -> Iterator[float]:
    """Yields the autoscaler's CPU targets, in CPUs of the main container. Leaves the other metrics unread."""
    resources = pod.containers[0]["resources"]
    requested = (resources["requests"]["cpu"] or resources["limits"]["cpu"]).quantity(MILLI)

    def share(percent: int) -> float:
        return max(1, round(requested * percent / 100)) / 1000 if requested and percent else 0

    if not spec["metrics"]:
        yield share(spec["targetCPUUtilizationPercentage"].number(DEFAULT_UTILIZATION))
    for metric in spec["metrics"].entries():
        resource = metric["resource"]
        if metric["type"].peek() == "Resource" and resource["name"].peek() == "cpu":
            metric.accept()
            percent = resource["target"]["averageUtilization"] or resource["targetAverageUtilization"]
            amount = resource["target"]["averageValue"] or resource["targetAverageValue"]
            yield amount.quantity(MILLI) / 1000 or share(percent.number())
