"""The order of the translation: workloads, then what leads to them, and at last the report of what nobody has read."""

from __future__ import annotations

from collections.abc import Sequence

from orchestrator.stacks.compose.kubernetes.document import Document
from orchestrator.stacks.compose.kubernetes.objects import WORKLOADS, Objects
from orchestrator.stacks.compose.kubernetes.pods import Pod
from orchestrator.stacks.compose.kubernetes.routes import Routes
from orchestrator.stacks.compose.kubernetes.services import add_services
from orchestrator.stacks.compose.kubernetes.sources import Sources
from orchestrator.stacks.compose.kubernetes.workloads import add_workload
from orchestrator.stacks.compose.nodes import Node, Problems


def translated(manifests: Sequence[Node], stack: str, problems: Problems) -> Node:
    """The Compose document. Its values have no variables. Raises InvalidArgument with all errors."""
    objects, document = Objects(manifests, problems), Document(stack)
    sources, pods = Sources(objects, document), []
    for workload in objects.all(*WORKLOADS):
        pod = Pod(workload, document.key(workload.name), objects, sources, document)
        if pod.is_job and (document.has_service(pod.key) or objects.use("Service", pod.key)):
            pod.key = document.key(f"{workload.name}-{workload.kind.lower()}")
        if pod.spec["containers"].required().entries():
            add_workload(pod)
            pods.append(pod)
    routes = Routes(objects, pods)
    for ingress in objects.all("Ingress"):
        routes.add_ingress(ingress)
    for route in objects.all("HTTPRoute"):
        routes.add_http_route(route)
    add_services(objects, pods)
    _order_hooks(pods)
    objects.report_unread()
    problems.check()
    return document.as_node()


def _order_hooks(pods: Sequence[Pod]) -> None:
    """As with Helm, the jobs of the hook pre-install complete before the ordinary workloads start."""
    for job in (pod for pod in pods if pod.is_job and pod.workload.hooks):
        hook = job.workload.annotations["helm.sh/hook"]
        if "pre-install" not in job.workload.hooks or job.workload.kind == "CronJob":
            hook.warn("the job runs beside the other workloads, whenever it is new or has changed")
            continue
        hook.accept()
        for pod in (each for each in pods if not each.workload.hooks):
            pod.document.count(hook, 0)
            pod.service.setdefault("depends_on", {})[job.key] = {"condition": "service_completed_successfully"}
