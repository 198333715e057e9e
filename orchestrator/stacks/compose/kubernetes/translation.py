"""The order of the translation: workloads, then what leads to them, and at last the report of what nobody has read."""

from collections.abc import Sequence

from swarm.basics.names import HOOK_LABEL, HOOK_WEIGHT_LABEL

from orchestrator.stacks.compose.installed import Installed
from orchestrator.stacks.compose.kubernetes.document import Document
from orchestrator.stacks.compose.kubernetes.objects import DEPLOYING_HOOKS, WORKLOADS, Objects
from orchestrator.stacks.compose.kubernetes.placement import keep_apart
from orchestrator.stacks.compose.kubernetes.pods import Pod
from orchestrator.stacks.compose.kubernetes.policies import check_ignored
from orchestrator.stacks.compose.kubernetes.routes import RouteTranslator
from orchestrator.stacks.compose.kubernetes.service_variables import ServiceVariables
from orchestrator.stacks.compose.kubernetes.services import add_services
from orchestrator.stacks.compose.kubernetes.sources import KeySources
from orchestrator.stacks.compose.kubernetes.workloads import add_workload
from orchestrator.stacks.compose.nodes import Node, Problems


def translated(manifests: Sequence[Node], stack: str, installed: Installed, problems: Problems) -> Node:
    """The Compose document. Its values have no variables. Raises InvalidArgument with all errors."""
    objects, document = Objects(manifests, problems), Document(stack, installed)
    sources, variables, pods = KeySources(objects, document), ServiceVariables(objects), []
    for workload in objects.all(*WORKLOADS):
        pod = Pod(workload, document.key(workload.name), objects, sources, document, variables)
        if pod.is_job and (document.has_service(pod.key) or objects.use("Service", pod.key)):
            pod.key = document.key(f"{workload.name}-{workload.kind.lower()}")
        workload.services.add(pod.key)
        if pod.spec["containers"].required().entries():
            add_workload(pod)
            _pass_over_unmounted(pod)
            if workload.hooks:
                _label_hook(pod)
            pods.append(pod)
    for pod in pods:
        keep_apart(pod, pods)
    routes = RouteTranslator(objects, pods)
    for ingress in objects.all("Ingress"):
        routes.add_ingress(ingress)
    for route in objects.all("HTTPRoute"):
        routes.add_http_route(route)
    add_services(objects, pods)
    routes.check_exact_paths()
    check_ignored(objects, pods)
    objects.report_unread()
    problems.check()
    return document.as_node()


def _label_hook(pod: Pod) -> None:
    """Gives a Helm hook the labels that `orchestrator.stacks.hooks` reads.

    Helm does not wait for other workloads than jobs, so only an early one gets them."""
    hook, weight = (pod.workload.annotations[f"helm.sh/{name}"] for name in ("hook", "hook-weight"))
    phases, is_job = pod.workload.hooks & DEPLOYING_HOOKS, pod.is_job and pod.workload.kind != "CronJob"
    if is_job or any(phase.startswith("pre-") for phase in phases):
        hook.accept()
        pod.service["deploy"]["labels"] |= {HOOK_LABEL: ",".join(sorted(phases)), HOOK_WEIGHT_LABEL: weight.text()}
    missed = pod.workload.hooks - phases
    missed |= {f"post-{event}" for event in ("install", "upgrade") if {f"pre-{event}", f"post-{event}"} <= phases}
    if is_job and missed:
        hook.warn(f"the job does not run for {' and '.join(sorted(missed))}")


def _pass_over_unmounted(pod: Pod) -> None:
    mounts = (mount for each in (*pod.containers, *pod.steps) for mount in each["volumeMounts"].entries())
    mounted = {mount["name"].text() for mount in mounts}
    named = [(each, each["name"]) for each in pod.spec["volumes"].entries()]
    named += [(each, each["metadata"]["name"]) for each in pod.controller["volumeClaimTemplates"].entries()]
    for volume, name in named:
        if name.text() not in mounted:
            volume.pass_over("unmounted volumes")
