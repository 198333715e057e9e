"""Builds the text of Kubernetes manifests."""

CLAIM = "volumes: [{name: v, persistentVolumeClaim: {claimName: o}}]"
MOUNT = "volumeMounts: [{name: v, mountPath: /v}]"


def pod(container: str = "", spec: str = "") -> str:
    head = "kind: Pod\napiVersion: v1\nmetadata: {name: p}"
    return f"{head}\nspec: {{containers: [{{name: c, image: x, {container}}}], {spec}}}\n"


def other(kind: str, version: str = "v1", fields: str = "") -> str:
    return f"---\n{{apiVersion: {version}, kind: {kind}, metadata: {{name: o}}, {fields}}}\n"


def local_volume(nodes: str) -> str:
    rule = f"{{key: kubernetes.io/hostname, operator: In, values: [{nodes}]}}"
    affinity = f"{{required: {{nodeSelectorTerms: [{{matchExpressions: [{rule}]}}]}}}}"
    volume = other("PersistentVolume", fields=f"spec: {{local: {{path: /disk}}, nodeAffinity: {affinity}}}")
    return pod(MOUNT, CLAIM) + volume + other("PersistentVolumeClaim", fields="spec: {volumeName: o}")


def manifests(
    fields: str = "", *, resources: str = "requests: {cpu: 500m}", target: str = "o", replicas: int = 5
) -> str:
    containers = f"[{{name: a, image: x, resources: {{{resources}}}}}, {{name: b, image: x}}]"
    workload = f"spec: {{replicas: {replicas}, template: {{spec: {{containers: {containers}}}}}}}"
    scaler = (
        f"scaleTargetRef: {{apiVersion: apps/v1, kind: Deployment, name: {target}}}, minReplicas: 2, maxReplicas: 4"
    )
    return other("Deployment", "apps/v1", workload) + other(
        "HorizontalPodAutoscaler", "autoscaling/v2", f"spec: {{{scaler}, {fields}}}"
    )
