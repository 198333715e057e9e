"""Finds the objects in the documents, and decides by its kind whether each is translated, ignored or refused."""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field

from orchestrator.stacks.compose.kubernetes.fields import Field
from orchestrator.stacks.compose.kubernetes.verdicts import FieldPath
from orchestrator.stacks.compose.nodes import Node, Problems

WORKLOADS = ("Deployment", "StatefulSet", "DaemonSet", "ReplicaSet", "ReplicationController", "Pod", "Job", "CronJob")
SECRET_MAKERS = ("ExternalSecret", "SealedSecret", "Certificate")
USED_BY_OTHERS = ("ConfigMap", "Secret", "PersistentVolumeClaim", "PersistentVolume", *SECRET_MAKERS)
AUTOSCALER = "HorizontalPodAutoscaler"
_TRANSLATED = (*WORKLOADS, *USED_BY_OTHERS, AUTOSCALER, "Service", "Ingress", "HTTPRoute", "Namespace")
_OWN_GROUPS = ("", "apps", "batch", "extensions")
_GROUPS = (
    *_OWN_GROUPS, "networking.k8s.io", "gateway.networking.k8s.io", "external-secrets.io", "bitnami.com", "cert-manager.io",
    "autoscaling",
)  # fmt: skip
_HARMLESS = ""
# Why an object is ignored: by its kind, or by its API group or a parent domain of that.
_IGNORED = {
    "NetworkPolicy": "all services of a stack reach each other",
    **dict.fromkeys(("Role", "ClusterRole"), "tasks have no Kubernetes API, so a program that calls it fails"),
    "cert-manager.io": "the swarm's proxies get certificates from their own issuer",
    "Gateway": "the swarm's proxies serve all routes, on the ports 80 and 443",
    **dict.fromkeys(
        ("IngressRoute", "VirtualService", "Route", "GRPCRoute", "TCPRoute", "TLSRoute", "UDPRoute"),
        "only an Ingress, an HTTPRoute or a Service lets clients in",
    ),
    **dict.fromkeys(("LimitRange", "ResourceQuota"), "containers have only their own limits"),
    **dict.fromkeys(("velero.io", "volsync.backube"), "nothing is backed up; write x-backups in a Compose file"),
    **dict.fromkeys(
        (
            "ServiceAccount", "rbac.authorization.k8s.io", "policy", "PriorityClass", "IngressClass", "StorageClass",
            "monitoring.coreos.com", "grafana.integreatly.org",
        ),
        _HARMLESS,
    ),
    **dict.fromkeys(
        (
            "Endpoints", "k8s.io", "external-secrets.io", "istio.io", "cilium.io", "traefik.io", "traefik.containo.us",
            "linkerd.io", "gke.io", "cloud.google.com", "keda.sh",
        ),
        "nothing in a swarm acts on this kind, so its rules do not apply",
    ),
}  # fmt: skip
_REFUSED = {
    "CustomResourceDefinition": "it needs the Kubernetes API, which a swarm does not have",
    "Kustomization": "pipe the output of `kubectl kustomize` to `--compose-file -`",
}
# A cluster writes these, and `kubectl get -o yaml` prints them.
_BOOKKEEPING = ("uid", "resourceVersion", "generation", "creationTimestamp", "managedFields", "selfLink")
DEPLOYING_HOOKS = {"pre-install", "post-install", "pre-upgrade", "post-upgrade"}


@dataclass(eq=False)
class Object:
    kind: str
    name: str
    root: Field
    is_used: bool = False
    services: set[str] = field(default_factory=set)  # the keys of a workload's service, or of those that mount a volume

    @property
    def spec(self) -> Field:
        return self.root["spec"]

    @property
    def annotations(self) -> Field:
        return self.root["metadata"]["annotations"]

    @property
    def namespace(self) -> str:
        """The object's namespace. Empty if the manifest names none."""
        named = self.root["metadata"]["namespace"]
        return named.name() if named else ""

    @property
    def hooks(self) -> set[str]:
        """When Helm would create it."""
        return set(str(self.annotations["helm.sh/hook"].peek() or "").replace(",", " ").split())

    @property
    def is_made_once(self) -> bool:
        """Whether Helm creates it at the installation, and leaves it alone in upgrades."""
        return bool(self.hooks) and not self.hooks & {"pre-upgrade", "post-upgrade"}


class Objects:
    """The objects of the manifests that are translated. A stack has one set of names, whatever their namespaces are."""

    def __init__(self, documents: Iterable[Node], problems: Problems) -> None:
        self._by_name: dict[tuple[str, str], Object] = {}
        self._ignored: list[Object] = []
        for node in _flattened(documents):
            if (found := _object(node, problems, self._ignored)) is None:
                continue
            if earlier := self._by_name.get((found.kind, found.name)):
                if len({earlier.namespace, found.namespace} - {""}) > 1:
                    found.root.refuse("another namespace has this name too; deploy each namespace as its own stack")
                earlier.root.warn(f"ignored: {node.file}:{node.line} replaces it")
            self._by_name[found.kind, found.name] = found
        named = {each.namespace for each in self._by_name.values()} - {""}
        self.namespace = named.pop() if len(named) == 1 else "default"  # of the objects that name none

    def all(self, *kinds: str) -> list[Object]:
        return [each for kind in kinds for each in self._by_name.values() if each.kind == kind]

    def ignored(self, *kinds: str) -> list[Object]:
        """The objects of these kinds that are not translated."""
        return [each for each in self._ignored if each.kind in kinds]

    def namespace_of(self, found: Object) -> str:
        return found.namespace or self.namespace

    def use(self, kind: str, name: str) -> Object | None:
        if found := self._by_name.get((kind, name)):
            found.is_used = True
        return found

    def report_unread(self) -> None:
        for each in self._by_name.values():
            if each.kind == "PersistentVolume" and not each.is_used:
                each.root.warn("ignored: claims get empty volumes, unless volumeName binds them to a path or to NFS")
            elif each.kind == AUTOSCALER and not each.is_used:
                each.root.warn("ignored: its target is no workload with replicas in these files")
            elif each.kind in USED_BY_OTHERS and not each.is_used:
                each.root.pass_over(f"unused {each.kind}s")
            each.root.report_unread(FieldPath(each.kind), each.services or None)


def _flattened(documents: Iterable[Node]) -> Iterator[Node]:
    for node in documents:
        items = node.value.get("items") if str(node.get("kind")).endswith("List") else None
        yield from _flattened(items.value) if items and isinstance(items.value, list) else (node,)


def _object(node: Node, problems: Problems, ignored: list[Object]) -> Object | None:
    head = Field(node, problems)
    kind, group = head["kind"].required().text(), head["apiVersion"].required().text().rpartition("/")[0]
    key = "generateName" if head["metadata"]["generateName"] and not head["metadata"]["name"] else "name"
    root = Field(node, problems, f"{kind} {head['metadata'][key].text()}".strip()[:80])
    if kind not in _TRANSLATED or group not in _GROUPS:
        if kind:
            _report_kind(root, kind, group)
            ignored.append(Object(kind, head["metadata"][key].text(), root))
        return None
    metadata = root["metadata"]
    found = Object(kind, metadata[key].name() if key == "name" else metadata[key].text().rstrip("-"), root)
    if found.hooks and all(phase.startswith("test") for phase in found.hooks):
        root.pass_over("tests of Helm")
        return None
    if found.hooks and not found.hooks & DEPLOYING_HOOKS:
        root.warn(f"ignored: Helm creates it only for {' and '.join(sorted(found.hooks))}")
        return None
    if kind in ("Pod", "ReplicaSet", "Job") and metadata["ownerReferences"]:
        root.warn("ignored: a cluster made it from another object")
        return None
    if root["sops"]:
        root["sops"].refuse("SOPS has not encrypted this file, or it was changed since; encrypt it again")
        return None
    for part in (root["apiVersion"], root["kind"], root["status"], *(metadata[name] for name in _BOOKKEEPING)):
        part.accept()
    metadata["labels"].accept()
    metadata["namespace"].accept()
    return found


def _report_kind(root: Field, kind: str, group: str) -> None:
    parts = group.split(".")
    keys = (kind, *(".".join(parts[start:]) for start in range(len(parts))))
    if kind in _REFUSED:
        root.refuse(_REFUSED[kind])
    elif (reason := next((_IGNORED[key] for key in keys if key in _IGNORED), None)) == _HARMLESS:
        root.pass_over(kind[:80])
    elif reason:
        root.warn(f"ignored: {reason}")
    elif group in _OWN_GROUPS:
        root.refuse("this kind is not known; check its spelling")
    else:
        root.refuse(f"it needs the operator of {group[:80]}, which a swarm cannot run; replace it, or leave it out")
