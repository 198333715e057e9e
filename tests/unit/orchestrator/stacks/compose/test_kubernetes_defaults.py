"""What Kubernetes does for a pod without being asked, and what is said about the fields without effect."""

from pathlib import Path

import pytest
from swarm.basics.errors import FailedPrecondition, InvalidArgument
from swarm.basics.names import HOOK_LABEL, HOOK_WEIGHT_LABEL
from swarm.specs.manifests import is_hook
from swarm.v1 import types_pb2 as types

from orchestrator.stacks.compose.converting import converted
from orchestrator.stacks.compose.kubernetes.verdicts import sections
from orchestrator.stacks.compose.loading import Workspace, load
from orchestrator.stacks.compose.nodes import Problems
from orchestrator.stacks.compose.project_files import Deployed, FileAccess
from orchestrator.stacks.hooks import drop_phases
from orchestrator.stacks.model import CurrentObjects
from tests.support.stacks.compose import stack
from tests.support.stacks.manifests import local_volume, other, pod


def cache(name: str = "my-cache") -> str:
    spec = "spec: {selector: {a: b}, ports: [{name: main-port, port: 6379}, {port: 53, protocol: UDP}]}"
    return other("Service", fields=spec).replace("name: o", f"name: {name}")


def container(text: str) -> types.ContainerSpec:
    return stack(text).services[0].task.container


def hook(phases: str, weight: str = "") -> str:
    annotations = f"annotations: {{helm.sh/hook: '{phases}', helm.sh/hook-weight: '{weight}'}}"
    return "---\n" + pod(spec="restartPolicy: Never").replace("name: p", f"name: h, {annotations}")


def test_a_container_gets_the_variables_of_services() -> None:
    words = "args: [$(MY_CACHE_SERVICE_HOST), $(MY_CACHE_PORT), $(MY_CACHE_PORT_53_UDP_PORT), $(MY_CACHE_SERVICE_PORT)]"
    made = container(pod(f"{words}, env: [{{name: MY_CACHE_SERVICE_PORT, value: own}}]") + cache())
    assert made.args == ["my-cache.default.svc", "tcp://my-cache.default.svc:6379", "53", "own"]
    assert made.service_variables.env == [
        "MY_CACHE_SERVICE_HOST=my-cache.default.svc", "MY_CACHE_SERVICE_PORT=6379", "MY_CACHE_SERVICE_PORT_MAIN_PORT=6379",
    ]  # fmt: skip


def test_there_are_none_of_headless_services_or_if_the_pod_says_so() -> None:
    reference = "args: [$(MY_CACHE_SERVICE_HOST)]"
    headless = cache().replace("spec: {", "spec: {clusterIP: None, ")
    for text in (pod(reference, "enableServiceLinks: false") + cache(), pod(reference) + headless):
        assert (container(text).args, container(text).service_variables.env) == (["$(MY_CACHE_SERVICE_HOST)"], [])


def test_with_very_many_services_a_container_gets_the_variables_that_it_names() -> None:
    text = pod("args: [echo $S7_SERVICE_HOST]") + "".join(cache(f"s{number}") for number in range(700))
    (spec,) = stack(text, problems := Problems()).services
    assert spec.task.container.service_variables.env == ["S7_SERVICE_HOST=s7.default.svc"]
    assert "with so many Services" in problems.warnings[0]


def test_probes_keep_their_delays() -> None:
    probes = (f"{name}Probe: {{tcpSocket: {{port: 1}}, initialDelaySeconds: {delay}}}" for name, delay in DELAYS)
    made = container(pod(", ".join(probes)))
    assert (made.health.delay.seconds, made.readiness.delay.seconds) == (60, 20)


DELAYS = (("startup", 20), ("liveness", 60), ("readiness", 5))


@pytest.mark.parametrize(
    ("action", "expected"),
    [
        ("exec: {command: [sh, -c, 'quit $(A)']}", {"command": ["sh", "-c", "quit $(A)"]}),
        ("httpGet: {port: 81, path: quit}", {"url": "http://localhost:81/quit"}),
        ("sleep: {seconds: 5}", {"sleep": {"seconds": 5}}),
    ],
)
def test_a_pre_stop_hook(action: str, expected: dict) -> None:
    (spec,) = stack(pod(f"lifecycle: {{preStop: {{{action}}}}}"), problems := Problems()).services
    assert (spec.task.container.pre_stop, problems.shown_warnings()) == (types.PreStop(**expected), [])


def test_the_node_checks_the_user_if_only_the_image_names_it() -> None:
    contexts = ("{}", "{runAsUser: 5}", "{runAsUser: 0, runAsNonRoot: false}")
    steps = ", ".join(f"{{name: i{n}, image: x, securityContext: {each}}}" for n, each in enumerate(contexts))
    (spec,) = stack(pod(spec=f"securityContext: {{runAsNonRoot: true}}, initContainers: [{steps}]")).services
    assert [each.non_root for each in (spec.task.container, *spec.task.pre_start)] == [True, True, False, False]


def test_a_tiny_request_is_rounded_up() -> None:
    assert stack(pod("resources: {requests: {memory: 1Mi}}")).services[0].task.reservations.memory_bytes == 4 << 20


def test_a_local_volume_chooses_the_node() -> None:
    (spec,) = stack(local_volume("w1"), problems := Problems()).services
    assert (spec.task.placement.constraints, problems.shown_warnings()) == (["node.hostname==w1"], [])
    with pytest.raises(InvalidArgument, match="on another node the pod would get an empty directory"):
        stack(local_volume("w1, w2"))


@pytest.mark.parametrize("was_pinned", [False, True])
def test_a_service_does_not_move_away_from_data_that_it_wrote_on_any_node(was_pinned: bool) -> None:
    (stored,) = stack(local_volume("w1")).services
    if not was_pinned:
        stored.task.ClearField("placement")
    problems = Problems()
    project = load(["a"], Workspace(Path("/p"), {}, {"/p/a": local_volume("w1")}.get), problems, name="s")
    (spec,) = converted(project, {}, FileAccess(bytes), problems, deployed=lambda: Deployed([stored])).services
    assert spec.task == stored.task
    assert ("--constraint-add node.hostname==w1 s_p" in "".join(problems.warnings)) != was_pinned


def test_a_hook_gets_its_phases_and_a_warning_for_those_that_it_misses() -> None:
    (job,) = stack(hook("pre-upgrade, post-install,pre-delete", "-3"), problems := Problems()).services
    assert (job.labels[HOOK_LABEL], job.labels[HOOK_WEIGHT_LABEL]) == ("post-install,pre-upgrade", "-3")
    assert [text.rpartition(": ")[2] for text in problems.warnings] == ["the job does not run for pre-delete"]


def test_hooks_lose_their_phases_only_in_a_large_stack_that_runs_that_way(monkeypatch: pytest.MonkeyPatch) -> None:
    made = stack(pod() + hook("pre-install"))
    assert drop_phases(made, CurrentObjects()) == [] and any(map(is_hook, made.services))
    monkeypatch.setattr("orchestrator.stacks.messages.MAX_SPEC_BYTES", 0)
    job = types.Service(spec=next(filter(is_hook, made.services)))
    for services in ([], [job]):
        with pytest.raises(FailedPrecondition, match="its hooks s_h cannot run in their phases"):
            drop_phases(made, CurrentObjects(services=services))
    del job.spec.labels[HOOK_LABEL]
    (warning,) = drop_phases(made, CurrentObjects(services=[job]))
    assert "the hooks s_h run whenever they change" in warning and not any(map(is_hook, made.services))
    assert [each.service for spec in made.services for each in spec.depends_on] == ["s_h"]


def stateful_set(policy: str = "") -> str:
    containers = [f"{{name: {name}, image: x, volumeMounts: [{{name: d, mountPath: /d}}]}}" for name in "ab"]
    template = f"template: {{spec: {{containers: [{', '.join(containers)}]}}}}"
    spec = f"spec: {{replicas: 3, {template}, volumeClaimTemplates: [{{metadata: {{name: d}}}}], {policy}}}"
    return other("StatefulSet", "apps/v1", spec)


@pytest.mark.parametrize(
    ("policy", "is_ordered"),
    [("", True), ("podManagementPolicy: OrderedReady", True), ("podManagementPolicy: Parallel", False)],
)
def test_a_stateful_set_is_ordered_and_its_sidecar_has_the_volume_of_its_replica(policy: str, is_ordered: bool) -> None:
    main, sidecar = stack(stateful_set(policy)).services
    assert (main.ordered, main.shares_task_id, sidecar.shares_task_id) == (is_ordered, False, True)
    assert [mount.source for mount in sidecar.task.container.mounts] == ["s_d-o-{{.Task.Slot}}"]


def test_harmless_fields_and_kinds_share_one_line() -> None:
    spec = "serviceAccountName: a, tolerations: [{key: a}, {key: b}], volumes: [{name: u, csi: {driver: d}}]"
    text = pod("terminationMessagePath: /a, resources: {limits: {ephemeral-storage: 1Gi}}", spec)
    stack(text + other("ServiceAccount") + other("ConfigMap"), problems := Problems())
    assert problems.shown_warnings() == [
        "ignored, and harmless: ServiceAccount, ephemeral-storage, serviceAccountName, terminationMessagePath, "
        "tolerations, unmounted volumes, unused ConfigMaps"
    ]


def test_a_warning_that_repeats_often_is_shown_once_with_its_lines() -> None:
    pods = (pod(spec="shareProcessNamespace: true").replace("name: p", f"name: p{number}") for number in range(4))
    stack("---\n".join(pods), problems := Problems())
    (warning,) = problems.shown_warnings()
    assert warning.startswith("a.yaml:4: Pod p0: spec.shareProcessNamespace: ignored: the containers")
    assert warning.endswith("(also at a.yaml:9, a.yaml:14, a.yaml:19)")


def test_each_row_has_a_verdict_and_each_type_a_section() -> None:
    known = {name for section in sections() for name in section.types}
    for row in (row for section in sections() for row in section.rows):
        assert row.verdict in ("applied", "harmless", "warned", "refused", "refused if new") or (
            row.verdict == "see" and row.text in known
        )


def with_service_of_one_pod(name: str, spec: str = "ports: [{port: 1}]") -> str:
    template = "template: {spec: {containers: [{name: c, image: x}]}}"
    workload = other("StatefulSet", "apps/v1", f"spec: {{replicas: 2, {template}}}").replace("name: o", "name: db")
    service = other("Service", fields=f"spec: {{selector: {{statefulset.kubernetes.io/pod-name: db-0}}, {spec}}}")
    return workload + service.replace("name: o", f"name: {name}")


@pytest.mark.parametrize("name", ["db", "primary"])
def test_a_service_may_select_one_pod_of_a_stateful_set(name: str) -> None:
    made = stack(with_service_of_one_pod(name), problems := Problems())
    aliases = made.services[0].task.networks[0].host_aliases
    assert (aliases[name], aliases[f"{name}.default.svc"], "s_db" in aliases) == ("db-0", "db-0", name == "db")
    assert problems.shown_warnings() == []


def test_a_service_of_one_pod_neither_maps_nor_publishes_ports() -> None:
    stack(with_service_of_one_pod("a", "type: NodePort, ports: [{port: 1, targetPort: 2}]"), problems := Problems())
    published, mapped = problems.warnings
    assert "only clients in the stack reach it" in published and "must use port 2" in mapped
