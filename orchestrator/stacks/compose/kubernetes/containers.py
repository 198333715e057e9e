"""Translates one container into the keys of a service, or into a `pre_start` step."""

from swarm.specs.containers.cdi import is_gpu
from swarm.specs.syntax.values import MIN_MEMORY

from orchestrator.stacks.compose.keys import CONTAINER
from orchestrator.stacks.compose.kubernetes.document import Keys
from orchestrator.stacks.compose.kubernetes.environment import MILLI, Environment
from orchestrator.stacks.compose.kubernetes.fields import Field
from orchestrator.stacks.compose.kubernetes.pods import Pod
from orchestrator.stacks.compose.kubernetes.probes import checks, pre_stop
from orchestrator.stacks.compose.kubernetes.volumes import ContainerMounts
from orchestrator.stacks.compose.nodes import Node

GRACE_PERIOD = 30  # seconds; the default of Kubernetes


def as_service(container: Field, pod: Pod) -> Keys:
    lifecycle, environment = container["lifecycle"], Environment(container, pod)
    return {
        **_process(container, pod, environment),
        **checks(container, pod, environment),
        "pre_stop": pre_stop(lifecycle["preStop"], pod),
        "x-service-variables": environment.of_services(),
        "tty": container["tty"].flag(),
        "stop_signal": lifecycle["stopSignal"].text(),
        "stop_grace_period": f"{pod.spec['terminationGracePeriodSeconds'].number(GRACE_PERIOD)}s",
    }


def as_step(container: Field, pod: Pod) -> Keys:
    keys = _process(container, pod, Environment(container, pod))
    container["resources"].accept(pod.containers[0]["resources"].peek())  # a step has those of its task
    if container["ports"]:
        container["ports"].pass_over("ports of init containers")
    own = container.put({key: keys.pop(key) for key in CONTAINER})
    return {"x-container": own, **keys, "per_replica": True, "x-retry": True}  # manifests have no `depends_on`


def resources(container: Field) -> Keys:
    found: dict[str, Keys] = {}
    gpus: dict[str, Node] = {}  # a limit and a request mean the same
    for ours, theirs in (("limits", "limits"), ("reservations", "requests")):
        amounts = container["resources"][theirs]
        cpus, memory = amounts["cpu"].quantity(MILLI), amounts["memory"].size()
        if memory and theirs == "requests":
            memory = max(memory, MIN_MEMORY)
        found[ours] = {
            "cpus": amounts["cpu"].put(cpus / 1000) if cpus else None,
            "memory": amounts["memory"].put(memory) if memory else None,
        }
        for name, amount in amounts.pairs().items():
            if "/" not in name or not (count := amount.quantity()):
                continue
            if is_gpu(name):
                gpus.setdefault(name, amount.put({"discrete_resource_spec": {"kind": name, "value": count}}))
            else:
                amount.refuse("the swarm has no device plugins; leave it out, and add `devices` in a Compose file")
    found["reservations"]["generic_resources"] = list(gpus.values())
    return found


def _process(container: Field, pod: Pod, environment: Environment) -> Keys:
    container["name"].name()
    return {
        "image": container["image"].put(container["image"].required().text()),
        **environment.command(),
        "working_dir": container["workingDir"].text(),
        "environment": environment.variables(),
        **_identity(container, pod),
        **_privileges(container, pod),
        **ContainerMounts(container, pod).keys(),
    }


def _identity(container: Field, pod: Pod) -> Keys:
    shared = pod.spec["securityContext"]
    user, group = pod.security(container, "runAsUser"), pod.security(container, "runAsGroup")
    groups = [shared["fsGroup"], *shared["supplementalGroups"].entries()]
    if group and not user:
        group.warn("without runAsUser, this is only a supplementary group")
        groups.append(group)
    non_root = pod.security(container, "runAsNonRoot").flag()
    if non_root and user and not user.number():
        message = "runAsNonRoot forbids the user 0; name another one, or set runAsNonRoot: false for this container"
        user.gap(message, {pod.key})
    return {
        "x-non-root": non_root and not user,  # only the node knows the image's user
        "user": ":".join(str(each.number()) for each in (user, group) if user and each),
        "group_add": list(dict.fromkeys(each.number() for each in groups if each)),
    }


def _privileges(container: Field, pod: Pod) -> Keys:
    context = container["securityContext"]
    for profile in ("seccompProfile", "appArmorProfile"):
        pod.security(container, profile)  # the pod's has no effect if each container has its own
    added = context["capabilities"]["add"].texts()
    return {
        "privileged": context["privileged"].flag(),
        "cap_add": added,
        "cap_drop": [name for name in context["capabilities"]["drop"].texts() if name not in added],
        "read_only": context["readOnlyRootFilesystem"].flag(),
        "security_opt": [] if context["allowPrivilegeEscalation"].flag(default=True) else ["no-new-privileges"],
    }
