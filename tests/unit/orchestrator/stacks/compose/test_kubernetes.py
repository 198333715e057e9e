"""What Kubernetes manifests become on a swarm, and what is reported."""

import json
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from random import Random
from typing import Any

import pytest
import yaml
from swarm.basics.errors import InvalidArgument
from swarm.specs.containers.settings import show_mount
from swarm.specs.https.routes import show_route
from swarm.specs.templates import SAMPLE, expand_container, expanded_command, task_budget

from orchestrator.cli.commands.stack.files import as_compose_file
from orchestrator.cli.flags.text_files import list_directory, read_text_if_there
from orchestrator.stacks.compose.loading import Workspace, load
from orchestrator.stacks.compose.nodes import Problems, plain
from tests.support.stacks.compose import stack
from tests.support.stacks.manifests import CLAIM, MOUNT, other, pod

MANIFESTS = Path(__file__).with_name("manifests.yaml").read_text()


def model(directory: Path, *files: str) -> Any:
    problems = Problems()
    project = load(files, Workspace(directory, {}, read_text_if_there, list_directory), problems, name="s")
    problems.check()
    return plain(project.model)


def test_a_deployment_with_its_service_and_routes() -> None:
    made = stack(MANIFESTS, problems := Problems())
    web, _, _, proxy = made.services
    container, (network,), (step,) = web.task.container, web.task.networks, web.task.pre_start
    assert not problems.shown_warnings()
    assert (container.command, container.args) == (["serve"], ["--mode=fast", "$(MODE)", "$(OTHER) ${HOME}"])
    assert container.env == [
        "MODE=fast", "PASSWORD=secret://s_db.password", "URL=secret://s_web.web.URL", "ADDRESS={{.Task.Address}}",
        "MEMORY=1024", "KEY=",
    ]  # fmt: skip
    assert [secret.data for secret in made.secrets] == [b"sesame", b'db://{{env "PASSWORD"}}@db', b"\xff\0"]
    assert (container.user, container.groups, container.read_only, step.read_only) == ("10", ["20"], True, False)
    assert (web.task.reservations.nano_cpus, web.task.reservations.memory_bytes) == (250_000_000, 100_000_000)
    assert (container.health.url, container.health.start_period.seconds) == ("tcp://localhost:8000", 300)
    assert container.readiness.url == "http://localhost:8000/up"
    assert list(map(show_mount, container.mounts)) == [
        "volume - on /cache shared as cache mode 2777 nocopy",
        "bind /p/logs on /host created if missing",
        "tmpfs - on /etc/web ro mode 0755",
    ]
    assert {(file.target, file.gid, file.mode) for file in (*container.secrets, *container.configs)} == {
        (f"/etc/web/{name}", 20, 0o440) for name in ("password", ".binary", "empty")
    }
    assert step.mounts[0].volume == proxy.task.container.mounts[0].volume == container.mounts[0].volume
    assert (step.image, step.command, step.env) == ("tools", ["copy"], [])
    assert (proxy.name, proxy.mode, proxy.task.networks[0].container) == ("s_web_proxy", web.mode, "s_web")
    assert network.aliases == ["web", "site.shop.svc.cluster.local", "site.shop.svc", "site.shop", "site"]
    assert [(each.port, each.target_port) for each in network.port_mappings] == [(80, 8000)]
    assert [(each.published_port, each.target_port) for each in web.ports] == [(30080, 8000)]
    assert set(map(show_route, web.routes)) == {
        "shop.example.com/api,port=8000,strip-path=true,allow=10.0.0.0/8",
        "shop.example.com,port=8000",
    }


def test_a_stateful_set_and_a_cron_job_of_the_same_name() -> None:
    _, db, job, _ = stack(MANIFESTS).services
    container = db.task.container
    assert (container.hostname, container.mounts[0].source) == ("db-{{.Task.Index}}", "s_data-db-{{.Task.Slot}}")
    assert (container.health.test, container.readiness.test) == (["NONE"], ["CMD", "ping", "a b"])
    assert db.task.networks[0].task_aliases[0] == "db.shop.svc.cluster.local" and not job.task.networks[0].task_aliases
    assert (job.name, job.schedule.cron, job.mode.replicated_job.max_concurrent) == ("s_db-cronjob", "@daily", 1)
    assert job.task.container.mounts[0].volume.spec.options == {"type": "nfs", "o": "addr=nas", "device": ":/dumps"}


def test_the_printed_compose_file_is_the_same_stack(tmp_path: Path) -> None:
    (tmp_path / "a.yaml").write_text(MANIFESTS)
    assert stack(as_compose_file(model(tmp_path, "a.yaml"))) == replace(stack(MANIFESTS), has_manifests=False)


def test_a_variable_is_not_filled_with_replaced_bytes(tmp_path: Path) -> None:
    (tmp_path / "a.yaml").write_text(pod("env: [{name: A, valueFrom: {configMapKeyRef: {name: o, key: A}}}]"))
    (tmp_path / "b.yaml").write_text(other("ConfigMap", fields="binaryData: {A: /A==}"))
    with pytest.raises(InvalidArgument, match="a variable must be text in UTF-8"):
        model(tmp_path, ".")


def test_a_directory_with_files_from_windows_and_a_compose_file_that_overrides(tmp_path: Path) -> None:
    (tmp_path / "a.yaml").write_text("services: {p: {image: y}}")
    (tmp_path / "b.yml").write_text(pod("envFrom: [{configMapRef: {name: o}}]"), "utf-16", newline="\r\n")
    (tmp_path / "c.json").write_text(json.dumps(yaml.safe_load(other("ConfigMap", fields="data: {A: ä}")), indent="\t"))
    (tmp_path / "d.yaml").write_text("# kind: Ingress")
    (tmp_path / "README.md").write_text("{")
    service = model(tmp_path, ".")["services"]["p"]
    assert (service["image"], service["environment"]) == ("y", {"A": "ä"})
    (tmp_path / "Chart.yaml").touch()
    with pytest.raises(InvalidArgument, match="helm template"):
        model(tmp_path, ".")


@pytest.mark.parametrize("text", ["secret://a", "{{.Node.ID}}", "{{{ a }}}", "${KEY} $KEY", "a,\n'b\"", "{"])
def test_text_stays_text(text: str) -> None:
    late = "{name: N, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}"
    variables = f"env: [{{name: A, value: {json.dumps(text)}}}, {late}, {{name: B, value: $(A)$(N)}}]"
    (spec,) = stack(pod(f"{variables}, command: [$(A)]")).services
    container = expand_container(spec.task.container, SAMPLE)
    assert (container.env, container.command) == ([f"A={text}", "N=11", f"B={text}11"], [text])
    assert not container.secret_variables


def test_a_secret_that_the_files_lack_is_external_and_stays_out_of_the_command() -> None:
    maker = other("ExternalSecret", "external-secrets.io/v1", "spec: {data: [{secretKey: A}]}")
    made = stack(pod("envFrom: [{secretRef: {name: o}}], command: [run, 'a b=$(A)', '{{a}}']") + maker)
    assert made.external == [("secret", "s_o.A")]
    container = made.services[0].task.container
    assert expanded_command(container, SAMPLE, lambda kind, name: b"sesame", task_budget()) == [
        "run",
        "a b=sesame",
        "{{a}}",
    ]


def test_a_suspended_job_has_no_tasks() -> None:
    job = stack(MANIFESTS.replace("  jobTemplate:", "  suspend: true\n  jobTemplate:")).services[2]
    assert job.mode.HasField("replicated_job") and job.mode.replicated_job.total_completions == 0


WARNINGS = {
    "spec.shareProcessNamespace: ignored: the containers do not see": pod(spec="shareProcessNamespace: true"),
    "emptyDir.medium: ignored: the files are on": pod(MOUNT, "volumes: [{name: v, emptyDir: {medium: HugePages}}]"),
    "preStop.httpGet: ignored: hooks know no HTTPS": pod("lifecycle: {preStop: {httpGet: {port: 1, scheme: HTTPS}}}"),
    "agent-inject: ignored: nothing adds": pod().replace("name: p", "name: p, annotations: {a.b/agent-inject: 'true'}"),
    "thousandths of a byte; write 512Mi": pod("resources: {limits: {memory: 512m}}"),
    "sizeLimit: ignored: m means": pod(MOUNT, "volumes: [{name: v, emptyDir: {medium: Memory, sizeLimit: 64m}}]"),
    "only the port is checked": pod("livenessProbe: {httpGet: {port: 1, scheme: HTTPS}}"),
    "the swarm chooses one": MANIFESTS.replace("NodePort", "LoadBalancer"),
    "the key appears twice": pod("image: y"),
    "a.yaml:6: NetworkPolicy o: ignored: all services": pod() + other("NetworkPolicy", "networking.k8s.io/v1"),
    "PersistentVolume o: ignored: claims get empty volumes": pod() + other("PersistentVolume"),
    "a cluster made it": pod().replace("name: p", "name: p, ownerReferences: [{kind: ReplicaSet}]"),
    "only for pre-delete": pod().replace("name: p", "name: p, annotations: {helm.sh/hook: pre-delete}"),
    "a.yaml:6 replaces it": f"{pod()}---\n{pod()}",
    "also gets /.volumes/o": pod(spec=f"initContainers: [{{name: i, image: x, {MOUNT}}}], {CLAIM}"),
}
DOUBLING = ", ".join(["{name: A, value: $(A)$(A)}"] * 40)
ERRORS = {
    "comand: this field would have no effect; do you mean command": pod("comand: [a]"),
    "needs the operator of postgresql.cnpg.io": other("Cluster", "postgresql.cnpg.io/v1"),
    "runAsUser: runAsNonRoot forbids": pod("securityContext: {runAsUser: 0}", "securityContext: {runAsNonRoot: true}"),
    "spec.hostUsers: root in the container": pod(spec="hostUsers: false"),
    "runtimeClassName: the container would run without": pod(spec="runtimeClassName: gvisor"),
    "seccompProfile.type: the container would": pod("securityContext: {seccompProfile: {type: Localhost}}"),
    "lifecycle.postStart: the swarm runs no hook": pod("lifecycle: {postStart: {exec: {command: [a]}}}"),
    "subPathExpr: the swarm fills in no": pod(MOUNT.replace("}", ", subPathExpr: a}"), "volumes: [{name: v}]"),
    "dataSource: the volume would start empty": pod(MOUNT, CLAIM)
    + other("PersistentVolumeClaim", fields="spec: {dataSource: {name: a}}"),
    "volumeMode: volumes are directories": pod(MOUNT, CLAIM)
    + other("PersistentVolumeClaim", fields="spec: {volumeMode: Block}"),
    "HTTPRoute site: .*the route .*a\\[0-9": MANIFESTS.replace(
        "rules: [{backendRefs", "rules: [{matches: [{path: {value: '/a[0-9]+'}}], backendRefs"
    ),
    "kubectl kustomize": other("Kustomization", "kustomize.config.k8s.io/v1beta1"),
    "check its spelling": other("Deploymnet", "apps/v1"),
    "the files have no Secret o": pod("envFrom: [{secretRef: {name: o}}]"),
    "data.password: is not base64": MANIFESTS.replace("c2VzYW1l", "sesame!"),
    "no such volumes": pod(MOUNT, "volumes: [{name: v, csi: {driver: d}}]"),
    "'1GB' is not a quantity": pod("resources: {limits: {memory: 1GB}}"),
    "4: a value cannot begin.*helm template": "apiVersion: v1\nkind: Pod\nspec:\n  {{- with .Values.a }}",
    "3: spec: a value cannot begin.*helm template": "apiVersion: v1\nkind: Pod\nspec: {{ .Values.a }}",
    "source-ranges: the port would be open": pod().replace("name: p", "name: p, labels: {a: b}")
    + other("Service", fields="spec: {type: LoadBalancer, selector: {a: b}, ports: [{port: 1}]}").replace(
        "name: o", "name: o, annotations: {service.beta.kubernetes.io/load-balancer-source-ranges: 10.0.0.0/8}"
    ),
    "may be open to all": MANIFESTS.replace("whitelist-source-range", "auth-url"),
    "Deployment web.*malformed": MANIFESTS.replace("image: web", "image: A B"),
    "more than 50,000 values or 16 MiB": pod(f"env: [{DOUBLING}]"),
}


@pytest.mark.parametrize("message", WARNINGS)
def test_a_field_without_its_effect_is_a_warning(message: str) -> None:
    stack(WARNINGS[message], problems := Problems())
    assert message in "\n".join(problems.warnings)


@pytest.mark.parametrize("message", ERRORS)
def test_what_cannot_run_is_an_error_with_its_place(message: str) -> None:
    with pytest.raises(InvalidArgument, match=rf"^a\.yaml:.*{message}"):
        stack(ERRORS[message])


@pytest.mark.parametrize(
    ("volume", "owner", "mode"),
    [
        ("driver: rclone", None, 0),
        ("driver_opts: {type: nfs, o: addr=nas, device: ':/a'}", None, 0),
        ("driver: local", "1:2", 0o2775),
        ("external: true, name: old", "1:2", 0o2775),
    ],
)
def test_a_compose_file_chooses_the_storage_of_a_claim(volume: str, owner: str | None, mode: int) -> None:
    manifest = pod(MOUNT, f"{CLAIM}, securityContext: {{runAsUser: 1, fsGroup: 2}}")
    (spec,) = stack(f"{manifest}---\nvolumes: {{o: {{{volume}}}}}", problems := Problems()).services
    options = spec.task.container.mounts[0].volume
    assert (options.spec.labels.get("swarm.owner"), options.mode) == (owner, mode)
    assert ("sets no owner or mode" in "".join(problems.warnings)) == (owner is None)


def mappings(value: Any, key: str = "") -> Iterator[tuple[str, dict[str, Any]]]:
    if isinstance(value, dict):
        yield key, value
        for name, child in value.items():
            yield from mappings(child, name)
    for child in value if isinstance(value, list) else ():
        yield from mappings(child, key)


def test_an_unknown_field_is_reported_wherever_it_is() -> None:
    documents = list(filter(None, yaml.safe_load_all(MANIFESTS)))
    free = ("labels", "matchLabels", "selector", "nodeSelector", "data", "annotations")
    places = [each for key, each in mappings(documents) if key not in free and "items" not in each]
    for number, place in enumerate(places):
        place["unknown"] = number
    stack(yaml.safe_dump_all(documents), problems := Problems())
    assert len(problems.warnings) == len(places)


@pytest.mark.parametrize("seed", range(4))
def test_damaged_manifests_get_messages_and_no_traceback(seed: int) -> None:
    rng, text = Random(seed), json.dumps(list(yaml.safe_load_all(MANIFESTS)))
    values = [
        None,
        "",
        "-1",
        "0",
        "9" * 30,
        "a,b=c",
        "../..",
        "/",
        "{{",
        "\0",
        "٣",
        [],
        [None],
        [[1]],
        {"name": [1]},
        True,
    ]
    for _ in range(15):
        documents = json.loads(text)
        for _, place in rng.sample([each for each in mappings(documents) if each[1]], rng.choice((1, 8))):
            place[rng.choice(list(place))] = rng.choice(values)
        with suppress(InvalidArgument):
            stack("\n---\n".join(map(json.dumps, documents)))
