"""Privileges, GPUs and services that stay apart, in Compose files and manifests, and what members of a team need for them."""

import json

import pytest
from swarm.basics.errors import InvalidArgument, PermissionDenied
from swarm.specs.containers.cdi import show_shared
from swarm.specs.scheduling.avoidance import show_avoidance
from swarm.specs.services import check_service_spec
from swarm.specs.syntax.fields import PROPAGATIONS
from swarm.v1.teams_pb2 import Team, TeamSpec

from orchestrator.core.store import Create, Snapshot, kinds
from orchestrator.core.teams.admission import check_spec
from orchestrator.core.teams.settings import check_settings
from orchestrator.stacks.compose.docker_swarm import DockerSwarm, stacks_of
from orchestrator.stacks.compose.nodes import Problems
from tests.support.stacks.compose import service, stack
from tests.support.stacks.manifests import pod


def reserving(requests: str, key: str = "devices") -> str:
    return f"deploy: {{resources: {{reservations: {{{key}: [{requests}]}}}}}}"


def test_keys_that_ask_for_nothing_leave_the_spec_as_it_was() -> None:
    plain = service("privileged: false\nipc: shareable\ndevices: []\ngpus: []")
    assert plain == service("ipc: private") == service("")


@pytest.mark.parametrize("word", PROPAGATIONS)
def test_a_propagation_is_the_same_in_each_syntax_and_after_an_import(word: str) -> None:
    spec = service(f"volumes: ['/:/host:ro,{word}']")
    assert spec.task.container.mounts[0].propagation == ("" if "private" in word else word)
    mount = {"Type": "bind", "Source": "/", "Target": "/host", "ReadOnly": True}
    options = {"BindOptions": {"Propagation": word, "CreateMountpoint": True}}
    of_docker = {
        "Name": "web",
        "Mode": {"Global": {}},
        "TaskTemplate": {"ContainerSpec": {"Mounts": [mount | options]}},
    }
    (imported,) = stacks_of(DockerSwarm([{"Spec": of_docker}], [], [], [])).values()
    assert service(f"volumes: {json.dumps(imported.document['services']['web']['volumes'])}") == spec


@pytest.mark.parametrize("source", ["./media", "data"])
def test_only_directories_of_the_node_have_a_propagation(source: str) -> None:
    with pytest.raises(InvalidArgument, match="rshared is only for directories of the node; write an absolute path"):
        service(f"volumes: ['{source}:/media:rshared']", "volumes: {data: }")


def test_the_managers_let_no_other_mount_option_pass_as_a_propagation() -> None:
    spec = service("volumes: ['/srv:/srv:ro']")
    spec.task.container.mounts[0].propagation = "rrw"
    with pytest.raises(InvalidArgument, match="'rrw' is not a propagation; use one of rprivate"):
        check_service_spec(spec)


def test_steps_inherit_privileges_unless_they_choose() -> None:
    steps = "pre_start: [{command: a, per_replica: true}, {command: b, per_replica: true, privileged: %s}]"
    task = service(f"privileged: true\npid: host\nipc: host\n{steps % 'false'}").task
    assert task.container.privileged and task.container.host_pid and task.container.host_ipc
    assert [step.privileged for step in task.pre_start] == [True, False]
    task = service(steps % "true").task
    assert [each.privileged for each in (task.container, *task.pre_start)] == [False, False, True]


@pytest.mark.parametrize(
    ("text", "shared"),
    [
        ("gpus: all", ["any/gpu=all"]),
        ("gpus: [{driver: amd, count: 2}]", ["2 of amd.com/gpu"]),
        (reserving("{capabilities: [gpu]}"), ["any/gpu=all"]),
        (reserving("{driver: nvidia, count: 1, capabilities: [gpu, video]}"), ["1 of nvidia.com/gpu"]),
        (reserving("{driver: nvidia, count: -1, capabilities: [gpu]}"), ["nvidia.com/gpu=all"]),
        (reserving("{device_ids: ['0', GPU-b], capabilities: [gpu]}"), ["any/gpu=0", "any/gpu=GPU-b"]),
        (reserving("{driver: cdi, device_ids: [a.test/tpu=x], capabilities: [tpu]}"), ["a.test/tpu=x"]),
        ("gpus: 1\ndevices: [/dev/fuse, nvidia.com/gpu=0:1]", ["1 of any/gpu", "nvidia.com/gpu=0:1"]),
    ],
)
def test_gpus_are_shared_as_on_one_host(text: str, shared: list[str]) -> None:
    assert list(map(show_shared, service(text).task.reservations.shared)) == shared


def test_avoided_services_are_those_of_the_file_or_of_the_swarm() -> None:
    web, _ = stack(
        "services: {web: {image: x, deploy: {placement: {x-avoid: [z=preferred, other_db]}}}, z: {image: x}}"
    ).services
    assert list(map(show_avoidance, web.task.placement.avoid)) == ["s_z=preferred", "other_db"]


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("pid: 'service:db'", "web.pid: 'service:db' is not possible for a service; write host or private"),
        ("ipc: host\nsysctls: {kernel.shmmax: 1}", "web.sysctls: would change the host"),
        ("gpus: some", "web.gpus: 'some' is not all, a count, or device=ID"),
        ("devices: ['nvidia.com/gpu=']", "web.devices: 'nvidia.com/gpu=' names no device"),
        (reserving("{count: 1, device_ids: ['0']}"), "count and device_ids exclude each other"),
        (reserving("{capabilities: [tpu]}"), "other devices than GPUs need the driver cdi"),
        (reserving("{driver: cdi, count: 1}"), "the driver cdi needs device_ids"),
        (reserving("{options: {virtualization: 'false'}}"), "options: the node's CDI files decide"),
        ("deploy: {placement: {x-avoid: [web]}}", "names the service itself"),
        ("deploy: {placement: {x-avoid: [db=soft]}}", "is not SERVICE, SERVICE=required or SERVICE=preferred"),
        ("deploy: {placement: {x-avoid: [db, db=preferred]}}", "names the service db twice"),
        ("deploy: {mode: global, placement: {x-avoid: [db]}}", "is for replicated services"),
    ],
)
def test_what_is_refused(text: str, problem: str) -> None:
    with pytest.raises(InvalidArgument, match=problem):
        service(text)


@pytest.mark.parametrize(
    ("text", "allowance"),
    [
        ("privileged: true", "privileged"),
        ("pre_start: [{command: a, per_replica: true, privileged: true}]", "privileged"),
        ("pid: host", "host-pid"),
        ("ipc: host", "host-ipc"),
        ("gpus: all", "device=any/gpu"),
        (reserving("{discrete_resource_spec: {kind: a.test/tpu, value: 1}}", "generic_resources"), "device=a.test/tpu"),
    ],
)
def test_members_need_an_allowance(text: str, allowance: str) -> None:
    spec = service(text)
    with pytest.raises(PermissionDenied, match=f"--allow-add {allowance} "):
        check_settings(TeamSpec(name="s", allowed=["generic-resource", "cap-add"]), spec)
    check_settings(TeamSpec(name="s", allowed=[allowance]), spec)


def test_members_avoid_only_the_services_of_their_team() -> None:
    snapshot = Snapshot().with_changes([Create(Team(id="t", spec=TeamSpec(name="s")))])
    check_spec(snapshot, {"s"}, kinds.SERVICE, service("deploy: {placement: {x-avoid: [s_db]}}"))
    with pytest.raises(PermissionDenied, match='does not own the service "blog_db"'):
        check_spec(snapshot, {"s"}, kinds.SERVICE, service("deploy: {placement: {x-avoid: [blog_db=preferred]}}"))


# ----------------------------------------------------------------------------------------------------------- manifests

REQUIRED, PREFERRED = (f"{word}DuringSchedulingIgnoredDuringExecution" for word in ("required", "preferred"))


def workload(name: str, spec: str = "", kind: str = "Deployment") -> str:
    containers = "containers: [{name: c, image: x}, {name: side, image: x}]"
    template = f"{{metadata: {{labels: {{app: {name}}}}}, spec: {{{containers}, {spec}}}}}"
    metadata = f"{{name: {name}}}"
    return f"---\n{{apiVersion: apps/v1, kind: {kind}, metadata: {metadata}, spec: {{template: {template}}}}}\n"


def term(*apps: str, topology: str = "kubernetes.io/hostname") -> str:
    rule = f"{{key: app, operator: In, values: [{', '.join(apps)}]}}"
    return f"{{topologyKey: {topology}, labelSelector: {{matchExpressions: [{rule}]}}}}"


def apart(required: str = "", preferred: str = "") -> str:
    wish = preferred and f"{{weight: 1, podAffinityTerm: {preferred}}}"
    return f"affinity: {{podAntiAffinity: {{{REQUIRED}: [{required}], {PREFERRED}: [{wish}]}}}}"


def test_each_container_of_a_pod_has_its_own_privileges_and_the_pods_namespaces() -> None:
    step = "initContainers: [{name: i, image: x, securityContext: {privileged: true}}]"
    main, sidecar = stack(workload("web", f"hostPID: true, hostIPC: true, {step}"), problems := Problems()).services
    assert all(each.task.container.host_pid and each.task.container.host_ipc for each in (main, sidecar))
    assert main.task.pre_start[0].privileged and not main.task.container.privileged and not problems.warnings


def test_gpus_of_a_manifest_are_reserved() -> None:
    text = pod("resources: {limits: {nvidia.com/gpu: 2, amd.com/gpu: 0}, requests: {nvidia.com/gpu: 2}}")
    (spec,) = stack(text, problems := Problems()).services
    assert [(each.kind, each.count) for each in spec.task.reservations.generic] == [("nvidia.com/gpu", 2)]
    assert not problems.warnings
    stack(pod(spec="initContainers: [{name: i, image: x, resources: {limits: {nvidia.com/gpu: 1}}}]"), problems)
    assert "an init container has the GPUs of the main container" in problems.warnings[0]
    with pytest.raises(InvalidArgument, match="no device plugins"):
        stack(pod("resources: {limits: {a.test/fuse: 1}}"))


def test_anti_affinity_keeps_workloads_apart() -> None:
    text = workload("web", apart(term("web", "db"), term("db", "cache"))) + workload("db") + workload("cache")
    made = stack(text, problems := Problems())
    specs = {spec.name: spec.task.placement for spec in made.services}
    assert list(map(show_avoidance, specs["s_web"].avoid)) == ["s_db", "s_cache=preferred"]
    assert specs["s_web"].max_replicas_per_node == 1 and not specs["s_web_side"].avoid and not problems.warnings


@pytest.mark.parametrize(
    "text",
    [
        workload("web", apart(term("elsewhere"))) + workload("db"),
        workload("web", apart(term("db", topology="topology.kubernetes.io/zone"))) + workload("db"),
        workload("web", apart(term("db")), "DaemonSet") + workload("db"),
    ],
)
def test_an_anti_affinity_without_effect_is_a_warning(text: str) -> None:
    made = stack(text, problems := Problems())
    assert not any(spec.task.placement.avoid for spec in made.services)
    (warning,) = problems.warnings
    assert "may run beside the pods that this selects" in warning
