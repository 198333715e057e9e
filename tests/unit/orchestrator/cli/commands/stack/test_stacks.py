"""What `stack deploy` asks of the managers for a stack that is too large for a release."""

import os
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from swarm.basics.errors import AlreadyExists, Conflict, InUse, InvalidArgument, NotFound
from swarm.basics.names import STACK_LABEL
from swarm.basics.packing import packed
from swarm.network.mesh import asks_for_encryption
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types
from swarm.v1.builds_pb2 import BuildOutput

from orchestrator.cli.commands.stack.mounted import find_files
from tests.support.cli.scripted import Result, Script

Run = Callable[..., Result]
OWN = {STACK_LABEL: "s"}
COMPOSE = """\
services:
  web:
    image: x
    pull_policy: always
    volumes: ['data:/d']
volumes: {data: {driver_opts: {type: tmpfs, device: tmpfs}}}
"""


@pytest.fixture(autouse=True)
def _too_large(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("orchestrator.stacks.messages.MAX_SPEC_BYTES", 0)


@pytest.fixture
def compose(tmp_path: Path) -> Path:
    path = tmp_path / "compose.yaml"
    path.write_text(COMPOSE)
    return path


def stored(name: str, device: str = "tmpfs") -> control.ServiceSummary:
    service = types.Service(id=f"id-{name}", meta=types.Meta(version=1), spec=types.ServiceSpec(name=name))
    service.spec.labels[STACK_LABEL] = name.partition("_")[0]
    service.spec.mode.replicated.replicas = 1
    options = {"type": "tmpfs", "device": device}
    mount = types.Mount(type=types.MOUNT_TYPE_VOLUME, source="s_data", target="/d")
    mount.volume.spec.options.update(options)
    service.spec.task.container.mounts.append(mount)
    return control.ServiceSummary(service=service)


def test_all_mistakes_are_reported_before_anything_is_planned(swarmctl: Run, script: Script, compose: Path) -> None:
    compose.write_text(COMPOSE.replace("image: x", "image: x\n    uts: host\n    imagee: y"))
    done = swarmctl("stack", "deploy", "-c", str(compose), "s")
    assert done.code == 2 and [method for method, _ in script.requests] == ["AbandonDeployment"], (
        "to record the failure"
    )
    for line, key in ((4, "uts"), (5, "imagee"), (6, "pull_policy")):
        assert f"{compose}:{line}: services.web.{key}: " in done.err


def test_a_file_that_is_too_large_for_a_config_says_where_to_put_it(swarmctl: Run, compose: Path) -> None:
    (compose.parent / "dump.sql").write_bytes(bytes(17 << 20))
    compose.write_text("services: {web: {image: x, volumes: ['./dump.sql:/dump.sql:ro']}}")
    done = swarmctl("stack", "deploy", "-c", str(compose), "s")
    assert done.code == 2 and "dump.sql is larger than 16 MiB" in done.err and "put them into an image" in done.err


def test_a_stack_without_active_services_is_reported(swarmctl: Run, script: Script, compose: Path) -> None:
    compose.write_text("services: {web: {image: x, profiles: [debug]}}")
    done = swarmctl("stack", "deploy", "--prune", "-c", str(compose), "s")
    assert done.code == 2 and "choose one with --profile" in done.err
    assert [method for method, _ in script.requests] == ["AbandonDeployment"]


def test_a_volume_keeps_the_options_that_it_was_made_with(swarmctl: Run, script: Script, compose: Path) -> None:
    script.answers = swarm(stored("s_web", device="other"))
    done = swarmctl("stack", "deploy", "-c", str(compose), "s")
    assert 'volume "s_data" keeps the driver and the driver_opts' in done.err
    assert "remove the services that mount it, and then the volume" in " ".join(done.err.split())
    assert all(method.startswith(("List", "Get", "Check", "Abandon")) for method, _ in script.requests)


@pytest.mark.parametrize("changes", [False, True])
def test_a_repeated_deployment_fails_again_while_its_update_is_paused(
    swarmctl: Run, script: Script, compose: Path, changes: bool
) -> None:
    web = stored("s_web")
    web.service.update_status.state = types.UPDATE_STATE_PAUSED
    after = types.Service()
    after.CopyFrom(web.service)
    after.meta.version += changes

    def progress(request: control.WatchServiceRequest) -> list[control.ServiceProgress]:
        if request.before == web.service.update_status:  # managers then ignore the pause
            return [control.ServiceProgress(outcome=control.OUTCOME_CONVERGED, converged=True)]
        return [control.ServiceProgress(outcome=control.OUTCOME_PAUSED, message="the update is paused")]

    script.answers = {
        **swarm(web),
        "CreateNetwork": control.CreateNetworkResponse(),
        "GetService": control.GetServiceResponse(summary=web),
        "UpdateService": control.UpdateServiceResponse(service=after),
        "WatchService": progress,
    }
    done = swarmctl("stack", "deploy", "-c", str(compose), "s")
    assert (done.code, "the update is paused" in done.err) == ((0, False) if changes else (7, True)), done.err


def test_prune_removes_what_the_files_no_longer_name(swarmctl: Run, script: Script, compose: Path) -> None:
    web, old = stored("s_web"), stored("s_old")
    networks = [
        types.Network(id=name, spec=types.NetworkSpec(name=name, labels=OWN)) for name in ("s_default", "s_old_network")
    ]
    networks[0].spec.driver = "overlay"
    secret = packed(types.Secret(id="k", spec=types.FileSpec(name="s_old_key", labels=OWN)))
    script.answers = {
        "GetCluster": control.GetClusterResponse(),
        "ListServices": control.ListServicesResponse(services=[web, old]),
        "ListNetworks": control.ListNetworksResponse(networks=networks),
        "ListObjects": lambda request: control.ListObjectsResponse(
            objects=[secret] if request.kind == "secret" else []
        ),
        "CheckStack": control.CheckStackResponse(),
        "CheckImages": control.CheckImagesResponse(),
        "GetService": control.GetServiceResponse(summary=web),
        "UpdateService": control.UpdateServiceResponse(service=web.service),
        "RemoveService": control.RemoveResponse(),
        "RemoveNetwork": control.RemoveResponse(),
        "RemoveObject": control.RemoveResponse(),
        "WatchService": [NotFound("it is gone")],
    }
    done = swarmctl("stack", "deploy", "--detach", "--prune", "-c", str(compose), "s")
    assert done.lines == [
        "Service s_web is up to date", "Removing service s_old", "Removing network s_old_network", "Removing secret s_old_key",
    ]  # fmt: skip
    assert done.code == 0 and "Creating" not in done.out


def swarm(*services: control.ServiceSummary, **answers: Any) -> dict[str, Any]:
    """The answers of a swarm with these services, which takes what it is asked to."""
    by_id = {key: one for one in services for key in (one.service.id, one.service.spec.name)}

    def update(request: control.UpdateServiceRequest) -> control.UpdateServiceResponse:
        changed = types.Service(id=request.reference, meta=types.Meta(version=2), spec=request.spec)
        return control.UpdateServiceResponse(service=changed)

    return {
        "GetCluster": control.GetClusterResponse(),
        "ListServices": control.ListServicesResponse(services=services),
        "GetService": lambda request: control.GetServiceResponse(summary=by_id[request.reference]),
        "ListNetworks": control.ListNetworksResponse(),
        "ListObjects": control.ListObjectsResponse(),
        "CheckStack": control.CheckStackResponse(),
        "CheckImages": control.CheckImagesResponse(),
        "CreateNetwork": control.CreateNetworkResponse(),
        "CreateService": lambda request: control.CreateServiceResponse(
            service=types.Service(id="new", spec=request.spec)
        ),
        "UpdateService": update,
        "RemoveService": control.RemoveResponse(),
        **answers,
    }


def publishing(name: str, port: int) -> control.ServiceSummary:
    found = stored(name)
    found.service.spec.ports.add(published_port=port, target_port=port)
    return found


def test_a_port_that_another_service_has_is_reported_before_anything_changes(
    swarmctl: Run, script: Script, compose: Path
) -> None:
    compose.write_text("services: {web: {image: x, ports: ['80:80', '81:81']}}")
    script.answers = swarm(publishing("other_web", 80), publishing("s_old", 81))
    done = swarmctl("stack", "deploy", "--detach", "-c", str(compose), "s")
    assert 'port 80/tcp is already published by service "other_web"; choose another' in done.err
    assert 'port 81/tcp is already published by service "s_old"; the files no longer name that one' in done.err
    assert all(method.startswith(("List", "Get", "Check", "Abandon")) for method, _ in script.requests)


def test_a_renamed_service_keeps_its_port(swarmctl: Run, script: Script, compose: Path) -> None:
    compose.write_text("services: {web: {image: x, ports: ['81:81']}}")
    script.answers = swarm(publishing("s_old", 81), WatchService=[NotFound("it is gone")])
    done = swarmctl("stack", "deploy", "--detach", "--prune", "-c", str(compose), "s")
    assert done.code == 0, done.err
    methods = [method for method, _ in script.requests]
    assert methods.index("RemoveService") < methods.index("CreateService")


def test_a_port_moves_from_one_service_to_another(swarmctl: Run, script: Script, compose: Path) -> None:
    compose.write_text(
        "services: {proxy: {image: x, ports: ['80:80']}, web: {image: x, depends_on: [db]}, db: {image: x}}"
    )
    script.answers = swarm(publishing("s_web", 80))
    done = swarmctl("stack", "deploy", "--detach", "-c", str(compose), "s")
    assert done.lines[1:] == ["Creating service s_db", "Updating service s_web", "Creating service s_proxy"]


def updates(script: Script) -> list[types.ServiceSpec]:
    return [request.spec for method, request in script.requests if method == "UpdateService"]


@pytest.mark.slow
@pytest.mark.parametrize("mode", ["ingress", "host"])
def test_two_services_exchange_their_ports(swarmctl: Run, script: Script, compose: Path, mode: str) -> None:
    port = f"{{published: 81, target: 80, mode: {mode}}}"
    compose.write_text(
        f"services: {{a: {{image: x, ports: [{port}], depends_on: [b]}}, b: {{image: x, ports: ['80:80']}}}}"
    )
    script.answers = swarm(publishing("s_a", 80), publishing("s_b", 81))
    assert swarmctl("stack", "deploy", "--detach", "-c", str(compose), "s").code == 0
    (checked,) = [request.services for method, request in script.requests if method == "CheckStack"]
    for specs in (checked, updates(script)):
        steps = [(spec.name, [port.published_port for port in spec.ports]) for spec in specs]
        assert steps == [("s_a", []), ("s_b", [80]), ("s_a", [81])]


def test_a_renamed_network_keeps_its_subnet(swarmctl: Run, script: Script, compose: Path) -> None:
    compose.write_text(
        "{services: {web: {image: x, networks: [new]}}, networks: {new: {ipam: {config: [{subnet: 10.9.0.0/24}]}}}}"
    )
    old = types.Network(id="n", subnet="10.9.0.0/24", spec=types.NetworkSpec(name="s_old", labels={STACK_LABEL: "s"}))
    web, leftover = stored("s_web"), stored("s_leftover")
    for one in (web, leftover):
        one.service.spec.task.networks.add(network="n")
    refusals = [InUse("tasks are still leaving it")]

    def remove(_: control.RemoveRequest) -> control.RemoveResponse:
        if refusals:
            raise refusals.pop()
        return control.RemoveResponse()

    listed = control.ListNetworksResponse(networks=[old])
    script.answers = swarm(web, leftover, ListNetworks=listed, RemoveNetwork=remove, WatchService=[NotFound("gone")])
    refused = swarmctl("stack", "deploy", "--detach", "-c", str(compose), "s")
    assert refused.code and "so --prune removes it" in refused.err and not updates(script)
    done = swarmctl("stack", "deploy", "--detach", "--prune", "-c", str(compose), "s")
    assert done.lines[:5] == [
        "Removing service s_leftover", "Stopping the tasks of service s_web", "Removing network s_old",
        "Creating network s_new", "Updating service s_web",
    ]  # fmt: skip
    steps = [(spec.mode.replicated.replicas, len(spec.task.placement.constraints)) for spec in updates(script)]
    assert steps == [(0, 1), (1, 0)]


def test_deploy_says_which_new_services_are_bound_to_the_node_with_their_volumes(
    swarmctl: Run, script: Script, compose: Path
) -> None:
    compose.write_text(
        """
        services:
          db: {image: x, volumes: ['rows:/rows', 'cache:/cache', 'films:/films']}
          old: {image: x, volumes: ['rows:/rows']}
          each: {image: x, volumes: ['rows:/rows'], deploy: {mode: global}}
        volumes:
          rows: {}
          cache: {labels: {swarm.fresh: "true"}}
          films: {external: true, name: films}
        """
    )
    films = types.Volume(spec=types.VolumeSpec(name="films", options={"type": "nfs", "device": ":/films"}))
    objects = control.ListObjectsResponse(objects=[packed(films)])
    script.answers = swarm(
        stored("s_old"),
        ListObjects=lambda request: objects if request.kind == "volume" else control.ListObjectsResponse(),
    )
    done = swarmctl("stack", "deploy", "--detach", "-c", str(compose), "s")
    size_warning, *notes = done.err.splitlines()
    assert "gets no history" in size_warning
    assert notes == ["s_db stays on the node where it first runs, with its data: s_rows"]


def test_another_user_may_deploy_at_the_same_time(swarmctl: Run, script: Script, compose: Path) -> None:
    compose.write_text("services: {web: {image: x, network_mode: host}}")
    changed = control.UpdateServiceResponse(service=stored("s_web").service)
    script.answers = swarm(stored("s_web"), UpdateService=[Conflict("changed since it was read"), changed])
    assert swarmctl("stack", "deploy", "--detach", "-c", str(compose), "s").code == 0
    assert len(script.asked("GetService")) == 2


def test_two_users_may_create_a_stack_at_the_same_time(swarmctl: Run, script: Script, compose: Path) -> None:
    """The other one creates the service first. So this one changes it."""
    compose.write_text("services: {web: {image: x, network_mode: host}}")
    services: list[control.ServiceSummary] = []

    def create(_: control.CreateServiceRequest) -> None:
        services.append(stored("s_web"))
        raise AlreadyExists('service "s_web" exists already')

    script.answers = swarm(
        stored("s_web"), CreateService=create, ListServices=lambda _: control.ListServicesResponse(services=services)
    )
    done = swarmctl("stack", "deploy", "--detach", "-c", str(compose), "s")
    assert (done.code, done.lines) == (0, ["Updating service s_web"]), done.err


def test_a_service_cannot_become_a_job(swarmctl: Run, script: Script, compose: Path) -> None:
    compose.write_text("services: {web: {image: x, deploy: {mode: replicated-job}}}")
    script.answers = swarm(stored("s_web"))
    done = swarmctl("stack", "deploy", "--detach", "-c", str(compose), "s")
    assert "cannot become replicated-job; remove it first (`swarmctl service rm s_web`)" in done.err
    assert not script.asked("CreateNetwork")


def test_external_objects_that_are_missing_are_reported_together(swarmctl: Run, script: Script, compose: Path) -> None:
    compose.write_text(
        "services: {web: {image: x, networks: [hub]}}\nnetworks: {hub: {external: true}}\nsecrets: {key: {external: true}}"
    )
    script.answers = swarm()
    done = swarmctl("stack", "deploy", "--detach", "-c", str(compose), "s")
    assert 'network "hub" does not exist' in done.err and 'secret "key" does not exist' in done.err


@pytest.mark.parametrize(
    ("stack", "reason"), [("s", "differs from the files in internal"), ("t", "this stack did not create it")]
)
def test_networks_cannot_change(swarmctl: Run, script: Script, compose: Path, stack: str, reason: str) -> None:
    compose.write_text("services: {web: {image: x}}\nnetworks: {default: {internal: true}}")
    network = types.Network(
        id="n", spec=types.NetworkSpec(name="s_default", driver="overlay", labels={STACK_LABEL: stack})
    )
    script.answers = swarm(ListNetworks=control.ListNetworksResponse(networks=[network]))
    done = swarmctl("stack", "deploy", "--detach", "-c", str(compose), "s")
    assert (
        done.code != 0 and f'network "s_default" {"exists already, and " if stack == "t" else ""}{reason}' in done.err
    )
    assert 'Refused: network "s_default"' in swarmctl("stack", "diff", "-c", str(compose), "s").out


def test_an_interrupted_removal_resumes(swarmctl: Run, script: Script) -> None:
    ending = stored("s_web")
    ending.service.removing = True
    network = types.Network(id="n", spec=types.NetworkSpec(name="s_default", labels=OWN))
    secret = packed(types.Secret(id="k", spec=types.FileSpec(name="s_key", labels=OWN)))
    script.answers = swarm(
        ending,
        WatchService=[NotFound("it is gone")],
        ListNetworks=control.ListNetworksResponse(networks=[network]),
        RemoveNetwork=InUse("the network is in use"),
        ListObjects=lambda request: control.ListObjectsResponse(objects=[secret] if request.kind == "secret" else []),
        RemoveObject=control.RemoveResponse(),
        ForgetStack=control.RemoveResponse(),
    )
    done = swarmctl("stack", "rm", "s")
    assert done.code != 0 and "the network is in use" in done.err and done.lines == ["Removing secret s_key"]
    methods = [method for method, _ in script.requests]
    assert "RemoveService" not in methods and methods.index("WatchService") < methods.index("RemoveNetwork")


def test_images_are_built_and_pushed_before_anything_is_created(swarmctl: Run, script: Script, compose: Path) -> None:
    compose.write_text("services: {web: {build: {dockerfile_inline: FROM scratch, args: {A: 1}}, network_mode: host}}")
    cluster = types.Cluster(spec=types.ClusterSpec(default_registry="r:5000"))
    script.answers |= {
        "ListServices": control.ListServicesResponse(),
        "ListNetworks": control.ListNetworksResponse(),
        "ListObjects": control.ListObjectsResponse(),
        "CheckStack": control.CheckStackResponse(),
        "CheckImages": control.CheckImagesResponse(),
        "GetCluster": control.GetClusterResponse(cluster=cluster),
        "CreateService": control.CreateServiceResponse(service=stored("s_web").service),
        "Solve": [InvalidArgument("step 2 failed")],
    }
    failed = swarmctl("stack", "deploy", "--detach", "-c", str(compose), "s")
    assert failed.code == 2 and "step 2 failed" in failed.err and not script.asked("CreateService")

    script.answers["Solve"] = [BuildOutput(result={"image_id": "sha256:1", "digests": ["sha256:2"]})]
    assert swarmctl("stack", "deploy", "--detach", "-c", str(compose), "s").code == 0
    options = script.asked("Solve")[-1]
    assert (list(options.tags), dict(options.build_args), options.push) == (["s-web"], {"A": "1"}, True)
    assert script.only("CreateService").spec.task.container.image == "s-web"


@pytest.mark.parametrize("dockerfile", ["Dockerfile", "../Dockerfile"])
def test_a_dockerfile_is_found_from_its_context(
    swarmctl: Run, script: Script, compose: Path, monkeypatch: pytest.MonkeyPatch, dockerfile: str
) -> None:
    (compose.parent / "web").mkdir()
    for path in ("web/Dockerfile", "Dockerfile"):
        (compose.parent / path).write_text(f"FROM scratch # {path}")
    monkeypatch.chdir(compose.parent)
    compose.write_text(f"services: {{web: {{build: {{context: web, dockerfile: {dockerfile}}}}}}}")
    cluster = control.GetClusterResponse(cluster={"spec": {"default_registry": "r:5000"}})
    script.answers = swarm(GetCluster=cluster, Solve=[BuildOutput(result={"digests": ["sha256:2"]})])
    done = swarmctl("stack", "deploy", "--detach", "s")
    assert done.code == 0, done.err
    assert script.only("Solve").dockerfile == f"FROM scratch # {os.path.normpath(f'web/{dockerfile}')}".encode()


def test_missing_images_are_reported_together_before_anything_is_created(
    swarmctl: Run, script: Script, compose: Path
) -> None:
    compose.write_text("services: {web: {image: a}, db: {image: b}, cache: {image: b}}")
    script.answers |= {
        "ListServices": control.ListServicesResponse(),
        "ListNetworks": control.ListNetworksResponse(),
        "ListObjects": control.ListObjectsResponse(),
        "CreateNetwork": control.CreateNetworkResponse(),
        "GetCluster": control.GetClusterResponse(),
        "CheckStack": control.CheckStackResponse(),
        "CheckImages": lambda request: control.CheckImagesResponse(
            missing=[f"{image} is missing" for image in request.images]
        ),
    }
    done = swarmctl("stack", "deploy", "--detach", "-c", str(compose), "s")
    assert done.code != 0 and "a is missing\nb is missing\n" in done.err
    assert not script.asked("CreateNetwork") and not script.asked("CreateService")


def test_a_deployment_that_was_rolled_back_has_failed(swarmctl: Run, script: Script, compose: Path) -> None:
    compose.write_text("services: {web: {image: x, network_mode: host}}")
    script.answers |= {
        "GetCluster": control.GetClusterResponse(),
        "ListServices": control.ListServicesResponse(services=[stored("s_web")]),
        "ListNetworks": control.ListNetworksResponse(),
        "ListObjects": control.ListObjectsResponse(),
        "CheckStack": control.CheckStackResponse(),
        "CheckImages": control.CheckImagesResponse(),
        "GetService": control.GetServiceResponse(summary=stored("s_web")),
        "UpdateService": control.UpdateServiceResponse(service=stored("s_web").service),
        "WatchService": [
            control.ServiceProgress(
                outcome=control.OUTCOME_ROLLED_BACK, message="update rolled back: task s_web.1 failed"
            )
        ],
    }
    done = swarmctl("stack", "deploy", "--quiet", "-c", str(compose), "s")
    assert done.code != 0 and "update rolled back" in done.err


def test_names_that_others_cannot_distinguish_are_reported(swarmctl: Run, script: Script, compose: Path) -> None:
    compose.write_text("services: {db: {image: x, networks: [hub]}}\nnetworks: {hub: {external: true}}")
    other = stored("other_db")
    other.service.spec.task.networks.add(network="n1", aliases=["db"])
    hub = types.Network(id="n1", spec=types.NetworkSpec(name="hub"))
    script.answers |= {
        "GetCluster": control.GetClusterResponse(),
        "ListServices": lambda request: control.ListServicesResponse(services=[] if request.filters else [other]),
        "ListNetworks": control.ListNetworksResponse(networks=[hub]),
        "GetNetwork": control.GetNetworkResponse(network=hub),
        "ListObjects": control.ListObjectsResponse(),
        "CheckStack": control.CheckStackResponse(),
        "CheckImages": control.CheckImagesResponse(),
        "CreateService": control.CreateServiceResponse(service=stored("s_db").service),
    }
    done = swarmctl("stack", "deploy", "--detach", "-c", str(compose), "s")
    assert done.code == 0 and "find more than one service as db; they should use full names, such as s_db" in done.err


def test_a_stack_that_the_managers_refuse_leaves_nothing_behind(
    swarmctl: Run, script: Script, compose: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("KEY", "hidden")
    compose.write_text("services: {web: {image: x, secrets: [key]}}\nsecrets: {key: {environment: KEY}}")
    script.answers = swarm(CheckStack=control.CheckStackResponse(problems=["port 80/tcp is taken", "another reason"]))
    done = swarmctl("stack", "deploy", "--detach", "-c", str(compose), "s")
    assert "port 80/tcp is taken\nanother reason\nNothing was deployed." in done.err
    assert not [method for method, _ in script.requests if method.startswith(("Create", "Update", "Remove"))]
    (asked,) = script.asked("CheckStack")
    assert [spec.name for spec in asked.services] == ["s_web"] and b"hidden" not in asked.SerializeToString()


def test_diff_shows_secrets_with_new_content(
    swarmctl: Run, script: Script, compose: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("KEY", "new")
    compose.write_text("services: {}\nsecrets: {key: {environment: KEY}}")
    secret = packed(types.Secret(id="k", spec=types.FileSpec(name="s_key")))
    script.answers = swarm(
        ListObjects=lambda request: control.ListObjectsResponse(objects=[secret] if request.kind == "secret" else []),
        CheckStack=control.CheckStackResponse(changed=["secret s_key"]),
    )
    done = swarmctl("stack", "diff", "-c", str(compose), "s")
    assert "Changed secret s_key: it has new content, and the tasks that use it are replaced" in done.lines


def test_diff_shows_what_a_deployment_would_change(swarmctl: Run, script: Script, compose: Path) -> None:
    compose.write_text(
        "services: {web: {image: 'x:2', networks: [a]}, new: {image: x, networks: [a]}}\n"
        "networks: {a: {external: true}}\nconfigs: {site: {content: new}}"
    )
    web, old = stored("s_web"), stored("s_old")
    web.service.spec.task.container.image = "x:1"
    site = types.Config(id="c", spec=types.FileSpec(name="s_site", data=b"old"))
    script.answers |= {
        "ListServices": control.ListServicesResponse(services=[web, old]),
        "GetCluster": control.GetClusterResponse(),
        "ListNetworks": control.ListNetworksResponse(),
        "ListObjects": lambda request: control.ListObjectsResponse(
            objects=[packed(site)] if request.kind == "config" else []
        ),
        "GetObject": control.ObjectResponse(object=packed(site)),
        "CheckStack": control.CheckStackResponse(),
    }
    done = swarmctl("stack", "diff", "-c", str(compose), "s")
    assert done.code == 0
    for line in (
        "Changed config s_site: it has new content, and the tasks that use it are replaced",
        "Changed service s_web", "  - Image: x:1", "  + Image: x:2", "New service s_new",
        "Not in the files: service s_old (`stack deploy --prune` removes it)",
    ):  # fmt: skip
        assert line in done.lines
    pruning = swarmctl("stack", "diff", "--prune", "-c", str(compose), "s").lines
    assert [line for line in pruning if "s_old" in line] == ["Removed service s_old"]
    assert not [method for method, _ in script.requests if not method.startswith(("List", "Get", "Check"))]


def test_the_logs_of_a_stack_are_those_of_its_services(swarmctl: Run, script: Script) -> None:
    script.answers["ServiceLogs"] = [
        control.LogRecord(task_id="t" * 25, task_name="s_web.1", node_name="m1", line=b"hi")
    ]
    assert swarmctl("stack", "logs", "--no-task-ids", "--tail", "3", "s").lines == ["s_web.1@m1 | hi"]
    request = script.only("ServiceLogs")
    assert (request.tail, [one.value for one in request.filters]) == (3, ["com.docker.stack.namespace=s"])
    script.answers["ServiceLogs"] = [NotFound("no service matches")]
    assert "nothing found in stack: t" in swarmctl("stack", "logs", "t").err


@pytest.mark.parametrize("command", ["ps", "services"])
def test_a_stack_that_is_not_there_is_reported(swarmctl: Run, script: Script, command: str) -> None:
    script.answers["ListServices"] = control.ListServicesResponse()
    done = swarmctl("stack", command, "t")
    assert (done.code, done.err) == (3, "Error: nothing found in stack: t\n")


def test_mounted_directories_are_read_as_a_container_would_see_them(tmp_path: Path) -> None:
    (tmp_path / "certs" / "private").mkdir(parents=True)
    (tmp_path / "certs" / "private" / "key").write_text("k")
    (tmp_path / "certs" / "public").write_text("p")
    (tmp_path / "certs" / "latest").symlink_to("private")
    (tmp_path / "certs" / "loop").symlink_to(".")
    (tmp_path / "certs" / "private").chmod(0o700)
    found = find_files(str(tmp_path / "certs"))
    assert found.keys() == {"public", "private/key", "latest/key"}
    assert {path for path, mode in found.items() if mode & 0o004} == {"public"}  # the others become secrets


def test_a_pipe_is_no_mounted_file(tmp_path: Path) -> None:
    os.mkfifo(tmp_path / "pipe")
    with pytest.raises(InvalidArgument, match="pipe is neither a file nor a directory"):
        find_files(str(tmp_path / "pipe"))


@pytest.mark.parametrize("missing", [[], ['image "ann/web" was not found; if it was built on a worker']])
def test_an_image_that_was_never_built_needs_a_build(
    swarmctl: Run, script: Script, compose: Path, missing: list[str]
) -> None:
    compose.write_text(
        "services: {web: {image: ann/web, build: {context: ., secrets: [a]}}}\nsecrets: {a: {environment: NOT_SET}}"
    )
    script.answers = swarm(CheckImages=control.CheckImagesResponse(missing=missing))
    deploy = ("stack", "deploy", "--detach", "-c", str(compose), "s")
    done = swarmctl(*deploy, "--no-build")
    assert bool(done.code) == bool(missing) and "leave out --no-build" in done.err
    assert ("tested in another stack" in done.err) == bool(missing)
    assert "worker" not in done.err and "NOT_SET" not in done.err
    done = swarmctl(*deploy)
    assert done.code == 2 and "NOT_SET is not set" in done.err and "with the key `dockerfile:`" in done.err


@pytest.mark.parametrize("value", ['""', "true", '"true"', ""])
def test_a_network_is_created_encrypted_but_cannot_become_so(
    swarmctl: Run, script: Script, compose: Path, value: str
) -> None:
    compose.write_text(
        f"services: {{web: {{image: x}}}}\nnetworks: {{default: {{driver_opts: {{encrypted: {value} }}}}}}"
    )
    script.answers = swarm()
    assert swarmctl("stack", "deploy", "--detach", "-c", str(compose), "s").code == 0
    spec = script.only("CreateNetwork").spec
    assert asks_for_encryption(spec)
    spec.ClearField("options")
    script.answers["ListNetworks"] = control.ListNetworksResponse(networks=[types.Network(id="n", spec=spec)])
    assert "created without the option encrypted" in swarmctl("stack", "diff", "-c", str(compose), "s").out


def test_a_network_option_without_effect_gets_a_warning(swarmctl: Run, script: Script, compose: Path) -> None:
    compose.write_text("services: {web: {image: x}}\nnetworks: {default: {driver_opts: {secure: 1, mtu: 1300}}}")
    script.answers = swarm()
    done = swarmctl("stack", "deploy", "--detach", "-c", str(compose), "s")
    assert done.code == 0 and done.err.count("no effect") == 1 and "'secure' has no effect" in done.err
