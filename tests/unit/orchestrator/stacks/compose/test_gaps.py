"""A protection that would be lost is refused, unless the stack already runs without it."""

from pathlib import Path

import pytest
from swarm.basics.errors import InvalidArgument
from swarm.specs.gaps import gaps_of
from swarm.v1.types_pb2 import Service

from orchestrator.features.findings.stacks.gaps import ignored_security_setting_findings
from orchestrator.stacks.compose.converting import converted
from orchestrator.stacks.compose.loading import Workspace, load
from orchestrator.stacks.compose.nodes import Problems
from orchestrator.stacks.compose.project_files import Deployed, FileAccess
from orchestrator.stacks.model import CurrentObjects, Stack
from orchestrator.stacks.restoring import restored_stack
from tests.support.snapshots.volumes import world
from tests.support.stacks.manifests import CLAIM, MOUNT, local_volume, other, pod


def deploy(text: str, before: Stack | None = None, *, is_older: bool = False, needs_inputs: bool = True) -> Stack:
    problems = Problems(needs_inputs=needs_inputs)
    project = load(["a"], Workspace(Path("/p"), {"SET": "127.0.0.1"}, {"/p/a": text}.get), problems, name="s")
    deployed = Deployed(before.services if before else (), is_older=lambda name: is_older)
    return converted(project, {}, FileAccess(bytes), problems, deployed=lambda: deployed)


def gaps(stack: Stack) -> list[str]:
    return [name for spec in stack.services for name in gaps_of(spec)]


def compose(keys: str = "", others: str = "") -> str:
    return f"services:\n  p:\n    image: x\n    {keys}\n{others}\n"


def manifest(kind: str, spec: str, annotations: str = "", name: str = "o") -> str:
    groups = {"Service": "", "AuthorizationPolicy": "security.istio.io/", "Schedule": "velero.io/"}
    groups |= dict.fromkeys(("CiliumNetworkPolicy", "CiliumClusterwideNetworkPolicy"), "cilium.io/")
    groups |= {"BackendConfig": "cloud.google.com/", "GCPBackendPolicy": "networking.gke.io/"}
    group = groups.get(kind, "gateway.networking.k8s.io/" if kind in ("Gateway", "HTTPRoute") else "networking.k8s.io/")
    metadata = f"{{name: {name}, annotations: {{{annotations}}}}}"
    return f"---\n{{apiVersion: {group}v1, kind: {kind}, metadata: {metadata}, spec: {{{spec}}}}}\n"


def balancer(annotations: str = "", spec: str = "type: LoadBalancer", port: int = 81) -> str:
    web = pod("ports: [{name: http, containerPort: 80}]").replace("name: p", "name: p, labels: {app: web}")
    ports = f"ports: [{{port: {port}, targetPort: 80}}]"
    return web + manifest("Service", f"selector: {{app: web}}, {ports}, {spec}", annotations)


PRIVATE = balancer(spec="type: ClusterIP")


def ingress(spec: str = "", annotations: str = "", paths: str = "Prefix:/") -> str:
    backend = "backend: {service: {name: o, port: {number: 81}}}"
    pairs = (each.split(":") for each in paths.split())
    listed = ", ".join(f"{{pathType: {kind}, path: {path}, {backend}}}" for kind, path in pairs)
    return PRIVATE + manifest("Ingress", f"rules: [{{host: a.test, http: {{paths: [{listed}]}}}}], {spec}", annotations)


def http_route(parents: str) -> str:
    rules = "rules: [{backendRefs: [{name: o, port: 81}]}]"
    return PRIVATE + manifest("HTTPRoute", f"hostnames: [a.test], parentRefs: [{parents}], {rules}")


def policy(spec: str, name: str = "o") -> str:
    return manifest("NetworkPolicy", spec, name=name)


def cilium(rules: str, selector: str = "{}", kind: str = "CiliumNetworkPolicy") -> str:
    return manifest(kind, f"endpointSelector: {selector}, {rules}")


def behind_backend(spec: str, chosen: str = '"default": "o"') -> str:
    annotation = f"annotations: {{cloud.google.com/backend-config: '{{{chosen}}}'}}"
    return ingress().replace("annotations: {}", annotation, 1) + manifest("BackendConfig", spec)


IAP = "iap: {enabled: true}"
WORLD = "fromEntities: [world]"
AWS = "service.beta.kubernetes.io/aws-load-balancer"
INTERNAL = "ingressClassName: nginx-internal"
ALLOWED = "nginx.ingress.kubernetes.io/allowlist-source-range"
FROM_PODS = "ingress: [{from: [{podSelector: {}}]}]"
BRIDGE = "networks: {default: {driver_opts: {com.docker.network.bridge.%s}}}"
PORT = "ports: ['81:80']"
# Files that would open something, by files in which it is open already.
OPENINGS = {
    balancer(): [
        balancer(f"{AWS}-internal: 'true'"),
        balancer(f"{AWS}-internal: 0.0.0.0/0"),
        balancer(f"{AWS}-scheme: internal"),
        balancer("networking.gke.io/load-balancer-type: Internal"),
        balancer("service.beta.kubernetes.io/openstack-internal-load-balancer: 'true'"),
        balancer("load-balancer.hetzner.cloud/disable-public-network: 'true'"),
        balancer("metallb.io/address-pool: private"),
        balancer(spec="type: LoadBalancer, loadBalancerClass: example.com/internal-vip"),
        balancer(spec="type: LoadBalancer, loadBalancerIP: 10.0.0.5"),
        balancer() + policy("podSelector: {}"),
        balancer() + policy(f"podSelector: {{matchLabels: {{app: web}}}}, {FROM_PODS}"),
        balancer() + policy("podSelector: {matchExpressions: [{key: app, operator: Exists}]}"),
        balancer() + policy("ingress: [{ports: [{port: 9090}]}]"),
        balancer() + policy("ingress: [{from: [{ipBlock: {cidr: 0.0.0.0/0, except: [192.0.2.0/24]}}]}]"),
        compose("ports: ['${BIND}:81:80']"),
        compose("ports: ['[${BIND}]:81:80']"),
        compose("ports: ['${BIND}81:80']"),
        compose("ports: [{host_ip: $BIND, published: 81, target: 80}]"),
        compose(PORT, BRIDGE % "host_binding_ipv4: 127.0.0.1"),
    ],
    compose("ports: [80]"): [compose("ports: ['${BIND}::80']")],
    ingress(): [
        ingress(INTERNAL),
        ingress(INTERNAL, f"{ALLOWED}: 0.0.0.0/0"),
        ingress(annotations="kubernetes.io/ingress.class: Private"),
        ingress("ingressClassName: alb", "alb.ingress.kubernetes.io/scheme: internal"),
        ingress(annotations="nginx.ingress.kubernetes.io/server-snippet: 'location /admin { deny all; }'"),
        ingress(paths="Exact:/"),
        ingress() + policy(FROM_PODS),
        ingress() + manifest("AuthorizationPolicy", ""),
        ingress() + cilium("ingress: [{}]"),
        ingress() + cilium("ingress: [{fromCIDR: [192.0.2.0/24]}]", "{matchLabels: {'k8s:app': web}}"),
        ingress() + cilium("ingress: [{fromEndpoints: [{}]}]", kind="CiliumClusterwideNetworkPolicy"),
        ingress() + cilium("ingress: [{toPorts: [{ports: [{port: '80'}], rules: {http: [{path: /up}]}}]}]"),
        ingress() + cilium(f"ingress: [{{{WORLD}}}], ingressDeny: [{{fromCIDR: [192.0.2.0/24]}}]"),
        ingress() + cilium("ingress: [{}]").replace("spec: {", "specs: [{").replace("]}}\n", "]}]}\n"),
        behind_backend(IAP),
        behind_backend("securityPolicy: {name: office}", '"ports": {"81": "o"}'),
        http_route("") + manifest("GCPBackendPolicy", f"default: {{{IAP}}}, targetRef: {{name: o}}"),
        http_route("{name: internal}"),
        http_route("{name: g}") + manifest("Gateway", "gatewayClassName: private", name="g"),
    ],
}
HARMLESS = [
    balancer(f"{AWS}-internal: 'false', {AWS}-scheme: internet-facing, {AWS}-name: internal-tools"),
    balancer("load-balancer.hetzner.cloud/use-private-ip: 'true', a.io/internal-hostname: a"),
    balancer(f"{AWS}-internal: 'true'", "type: ClusterIP"),
    balancer() + policy("podSelector: {matchLabels: {app: db}}"),
    balancer() + policy("podSelector: {matchExpressions: [{key: app, operator: NotIn, values: [web]}]}"),
    balancer() + policy("policyTypes: [Egress]"),
    balancer() + policy("ingress: [{}]"),
    balancer() + policy("ingress: [{ports: [{port: http}]}, {ports: [{port: 9090}], from: [{podSelector: {}}]}]"),
    balancer() + policy("ingress: [{ports: [{port: 1, endPort: 99}], from: [{ipBlock: {cidr: 0.0.0.0/0}}]}]"),
    balancer() + policy("podSelector: {}", "nobody") + policy("ingress: [{ports: [{port: 80}]}]"),
    balancer() + policy("").replace("name: o", "name: o, namespace: b") + policy("ingress: [{}]", "c, namespace: c")
    + other("ConfigMap").replace("name: o", "name: o, namespace: c"),
    PRIVATE + policy(FROM_PODS),
    PRIVATE + cilium("ingress: [{}]"),
    ingress() + cilium("egress: [{}]"),
    ingress() + cilium("ingress: [{}]", "{matchLabels: {app: db}}"),
    ingress() + cilium("ingress: [{}], enableDefaultDeny: {ingress: false}"),
    ingress() + cilium("ingress: [{toPorts: [{ports: [{port: '80', protocol: ANY}]}]}]"),
    ingress() + cilium(f"ingress: [{{{WORLD}}}], ingressDeny: [{{fromEndpoints: [{{}}]}}]") + policy(FROM_PODS),
    ingress() + cilium("ingress: [{}]") + policy("ingress: [{}]"),
    behind_backend("timeoutSec: 40, iap: {enabled: false}"),
    behind_backend(IAP, '"default": "o", "ports": {"81": "other"}'),
    ingress("ingressClassName: nginx"),
    ingress(INTERNAL, f"{ALLOWED}: 10.0.0.0/8"),
    ingress(INTERNAL) + "---\nservices: {p: {x-domains: !override ['a.test,port=80,allow=10.0.0.0/8']}}",
    ingress(paths="Exact:/up Prefix:/"),
    http_route("{name: internal}, {name: public}"),
    compose("ports: ['${SET}:81:80', ':82:80', '${BIND:-0.0.0.0}:83:80', '${PORT}:80', '${BIND:+$BIND:}84:80']"),
    compose("", BRIDGE % "host_binding_ipv4: 127.0.0.1"),
]  # fmt: skip
ROWS = "volumes: ['rows:/data']"
LOSSES = {
    pod(): [
        pod(spec="hostUsers: false"),
        pod(spec="runtimeClassName: gvisor"),
        pod(spec="resourceClaims: [{name: a}]"),
        pod("securityContext: {seccompProfile: {type: Localhost}}"),
        pod("securityContext: {runAsUser: 0}", "securityContext: {runAsNonRoot: true}"),
        pod("securityContext: {readOnlyRootFileSystem: true}"),
        pod(MOUNT, CLAIM) + other("PersistentVolumeClaim", fields="spec: {dataSource: {name: a}}"),
        pod(MOUNT, CLAIM) + other("PersistentVolumeClaim", fields="spec: {accessModes: [ReadWriteOncePod]}"),
        pod(MOUNT, CLAIM)
        + other("PersistentVolumeClaim", fields="spec: {volumeName: o}")
        + other("PersistentVolume", fields="spec: {csi: {driver: d}}"),
        pod() + manifest("Schedule", "schedule: '@daily'"),
        local_volume("w1, w2"),
        compose("x-domain: a.test"),
        compose("", "networks: {default: {driver_opts: {encrypt: true}}}"),
        compose("", "x-relase: {rehearse: true}"),
        compose("", BRIDGE % "enable_icc: 'false'"),
    ],
    compose(ROWS, "volumes: {rows: {}}"): [compose(ROWS, "volumes: {rows: {x-backup: {to: /b}}}")],
}


def cases(table: dict[str, list[str]]) -> pytest.MarkDecorator:
    pairs = [(before, text) for before, texts in table.items() for text in texts]
    return pytest.mark.parametrize(("before", "text"), pairs, ids=range(len(pairs)))


@cases(OPENINGS)
def test_an_opening_is_refused_unless_it_exists(before: str, text: str) -> None:
    for closed in (None, deploy(PRIVATE)):
        with pytest.raises(InvalidArgument, match=r"would be open|would not keep any client"):
            deploy(text, closed, is_older=True)
    assert len(gaps(deploy(text, deploy(before)))) == 1


@pytest.mark.parametrize(
    ("before", "text"),
    [
        (balancer(), balancer(f"{AWS}-internal: 'true'", port=82)),
        (ingress(paths="Prefix:/a"), ingress(INTERNAL, paths="Prefix:/a Prefix:/b")),
        (ingress(INTERNAL, f"{ALLOWED}: 10.0.0.0/8"), ingress(INTERNAL)),
        (compose("ports: ['${SET}:81:80']"), compose("ports: ['${BIND}:81:80']")),
        (compose("x-domains: a.test"), compose("x-domain: a.test")),
        (compose(), compose(ROWS, "volumes: {rows: {x-copy: 1}}")),
    ],
    ids=["another port", "another path", "without its guard", "without its address", "loses routes", "new volume"],
)
def test_an_older_service_gets_no_wider_gap(before: str, text: str) -> None:
    with pytest.raises(InvalidArgument, match="would"):
        deploy(text, deploy(before), is_older=True)


@pytest.mark.parametrize("text", HARMLESS, ids=range(len(HARMLESS)))
def test_what_opens_nothing_unasked_is_accepted(text: str) -> None:
    assert not gaps(deploy(text))


@cases(LOSSES)
def test_a_loss_is_refused_unless_the_service_may_have_run_so(before: str, text: str) -> None:
    for stack in (None, deploy(before)):
        with pytest.raises(InvalidArgument, match=r"^a:\d+: "):
            deploy(text, stack)
    first = deploy(text, deploy(before), is_older=True)
    assert gaps(first) and deploy(text, first).services == first.services


def test_a_service_with_one_gap_gets_no_other() -> None:
    first = deploy(pod(spec="hostUsers: false"), deploy(pod()), is_older=True)
    with pytest.raises(InvalidArgument, match=r"^[^\n]*runtimeClassName[^\n]*$"):
        deploy(pod(spec="hostUsers: false, runtimeClassName: gvisor"), first, is_older=True)


def test_without_a_swarm_a_gap_is_no_error() -> None:
    assert deploy(ingress(INTERNAL), needs_inputs=False).services[0].routes


@pytest.mark.parametrize("guard", ["basic-auth", "allow", "login"])
def test_a_guard_that_an_unset_variable_left_blank_is_refused(guard: str) -> None:
    with pytest.raises(InvalidArgument, match=guard):
        deploy(compose(f"x-domains: ['a.test,{guard}=$UNSET']"))


def test_status_reports_a_gap_until_the_files_are_corrected() -> None:
    def problems(stack: Stack) -> list[str]:
        return [
            each.problem for each in ignored_security_setting_findings(world(Service(id="p", spec=stack.services[0])))
        ]

    earlier = deploy(ingress())
    running = deploy(ingress(INTERNAL), earlier)
    assert problems(running) == [
        "runs without these security settings, because the swarm does not apply them: Ingress o: spec.ingressClassName"
    ]
    current = CurrentObjects(services=[Service(spec=spec) for spec in running.services])
    assert problems(restored_stack(earlier, [], current)[0]) == problems(running), "earlier versions kept no record"
    assert not problems(deploy(PRIVATE, running))


def test_a_path_that_the_stack_has_used_on_any_node_is_a_gap() -> None:
    mount = "volumes: ['/srv:/data']"
    pinned = compose(f"{mount}\n    x-path-constraints: {{/srv: [node.hostname==w1]}}")
    first = deploy(pinned, deploy(compose(mount)))
    assert len(gaps(first)) == 1 and deploy(pinned, first).services == first.services
    assert not gaps(deploy(pinned))
