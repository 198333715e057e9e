"""Replicas with one local volume need an answer from their user, unless they are a database, an application, or Docker's."""

import json
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.rules.feature_levels import OLDEST
from swarm.v1.node_pb2 import ResolveImageResponse

from orchestrator.cli.commands.swarm.kept_rules import describe_kept_rules
from orchestrator.client.session import Session
from orchestrator.client.target import Target
from orchestrator.core.store import Update, copy_of
from orchestrator.manager.migration.roles import migrate_roles
from tests.support.cli.releases import SilentAgent, Swarm
from tests.support.docker_api.calls import SwarmClient
from tests.support.managers.api import ServedApi
from tests.support.waiting import until

CREATE = "service create -d --name web --mount source=files,target=/data"
QUICK = "update_config: {monitor: 1ms}, rollback_config: {monitor: 1ms}"


class Agent(SilentAgent):
    """Its registry says that the image `db` exposes PostgreSQL's port."""

    def unary_unary(self, path: str, **_: Any) -> Any:
        async def resolve(request: Any, **_: Any) -> ResolveImageResponse:
            ports = ["8008/tcp", "5432/tcp"] if request.reference.startswith("db:") else ["3000/tcp"]
            return ResolveImageResponse(config=json.dumps({"ExposedPorts": dict.fromkeys(ports)}))

        return resolve if path.endswith("/Resolve") else super().unary_unary(path)


@pytest.fixture
def swarm(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> Iterator[Swarm]:
    with ServedApi(tmp_path / "control.sock", lambda _: Agent()) as served:
        made = Swarm(served, tmp_path, capsys)
        work = served.run(made.start())
        yield made
        served.run(cancel_and_wait(work))


def compose(replicas: int = 3, *, image: str = "web:1", more: str = "", labels: str = "", volume: str = "") -> str:
    deploy = f"{{replicas: {replicas}, labels: {{{labels}}}, {QUICK}}}"
    service = f"{{image: '{image}', volumes: ['files:/data'], deploy: {deploy}, {more}}}"
    return f"services: {{web: {service}}}\nvolumes: {{files: {{{volume}}}}}"


def check_refusal(printed: str) -> None:
    assert "swarm.database=false" in printed and "{{.Task.Slot}}" in printed


def as_of_previous_release(swarm: Swarm, replicas: int) -> None:
    """Makes `s_web` a service that the previous release has created with these replicas."""
    swarm.deploy(compose(1))

    def decide(snapshot: Any) -> list[Update]:
        old, cluster = copy_of(snapshot.services.by_name("s_web")), copy_of(snapshot.cluster)
        old.created_by_level, old.spec.mode.replicated.replicas, cluster.feature_level = OLDEST, replicas, OLDEST
        return [Update(old), Update(cluster)]

    swarm.served.run(swarm.api.transactions.update(decide))


def record_of(swarm: Swarm) -> Any:
    (found,) = json.loads(swarm.run("service inspect s_web"))
    return found["service"]["earlier_role"]


@pytest.mark.parametrize(
    "flags",
    [
        "--replicas 2",
        "--autoscale-max 3 --autoscale-cpu 0.5",
        "--replicas 2 --domain a.test,port=80 --hostname web-{{.Task.Slot}}",
        "--replicas 2 --mount source=own-{{.Task.Slot}},target=/own",
    ],
)
def test_a_new_undeclared_service_is_refused(swarm: Swarm, flags: str) -> None:
    check_refusal(swarm.run(f"{CREATE} {flags} web:1", 10))
    assert not list(swarm.api.snapshot.services)


@pytest.mark.parametrize(
    "rest",
    [
        f"{CREATE} --label swarm.database=false --hostname web-{{{{.Task.Slot}}}} web:1",
        f"{CREATE} --label swarm.database=true web:1",
        f"{CREATE} --domain a.test,port=80 web:1",
        f"{CREATE} --placement-pref spread=node.id web:1",
        f"{CREATE} --publish 5432:5432 web:1",
        f"{CREATE} db:1",
        f"{CREATE},readonly web:1",
        f"{CREATE}/cache web:1",
        "service create -d --mount source=files-{{.Task.Slot}},target=/data web:1",
    ],
)
def test_replicas_that_leave_no_doubt_are_accepted(swarm: Swarm, rest: str) -> None:
    swarm.run(rest.replace(" -d ", " -d --replicas 3 "))


@pytest.mark.parametrize(
    "change", ["scale -d web=2", "update -d --replicas 2 web", "update -d --autoscale-max 3 --autoscale-cpu 0.5 web"]
)
def test_a_second_replica_needs_the_label(swarm: Swarm, change: str) -> None:
    swarm.run(f"{CREATE} web:1")
    check_refusal(swarm.run(f"service {change}", 10))
    swarm.run("service update -d --label-add swarm.database=false web")
    swarm.run(f"service {change}")
    check_refusal(swarm.run("service update -d --label-rm swarm.database web", 10))


def test_a_canary_needs_the_label_too(swarm: Swarm) -> None:
    swarm.deploy(compose(1))
    assert "swarm.database=false" in swarm.run("service update -d --canary 1 --image web:2 s_web", 10)


def test_a_database_gets_no_canary_with_an_empty_volume(swarm: Swarm) -> None:
    swarm.deploy(compose(1, labels="swarm.database: 'true'"))
    assert "would serve an empty one" in swarm.run("service update -d --canary 1 --image web:2 s_web", 10)


def test_a_rollback_is_not_refused(swarm: Swarm) -> None:
    swarm.run(f"{CREATE} web:1")
    swarm.run("service update -d --replicas 2 --container-label-add swarm.database=false web")
    swarm.run("service rollback -d --to 1 web")


def test_a_stack_is_refused_before_anything_changes(swarm: Swarm) -> None:
    check_refusal(swarm.deploy(compose(), code=10))
    assert not list(swarm.api.snapshot.services) and not list(swarm.api.snapshot.volumes)
    swarm.deploy(compose(volume="driver_opts: {type: nfs, o: addr=files.test, device: ':/files'}"), "-d")


@pytest.mark.parametrize("is_deployed", [False, True])
def test_a_diff_predicts_the_refusal(swarm: Swarm, is_deployed: bool) -> None:
    def diff(text: str) -> str:
        swarm.file.write_text(text)
        return swarm.run(f"stack diff -c {swarm.file} s")

    if is_deployed:
        swarm.deploy(compose(1))
    assert 'Refused: service "s_web" would have 3 replicas' in diff(compose())
    assert "Refused" not in diff(compose(labels="swarm.database: 'false'"))
    assert "Refused" not in diff(compose(image="db:1"))


def test_a_diff_judges_the_replicas_of_an_image_that_is_not_built_yet(swarm: Swarm) -> None:
    (swarm.file.parent / "Dockerfile").write_text("FROM scratch")
    for more, refusals in (("build: .", 1), ("build: ., x-domains: [a.test]", 0)):
        swarm.file.write_text(compose(image="unbuilt", more=more))
        printed = swarm.run(f"stack diff -c {swarm.file} s")
        assert printed.count("Refused") == printed.count("would have 3 replicas") == refusals


@pytest.mark.parametrize(
    ("flags", "warns"),
    [
        ("source=files,target=/data --label swarm.database=true", True),
        ("source=files,target=/data --label swarm.database=false", False),
        ("source=files,target=/data --label swarm.database=true --label swarm.quorum=db", False),
        ("source=files-{{.Task.Slot}},target=/data --label swarm.database=true", False),
    ],
)
def test_scaling_up_a_database_says_that_the_new_replicas_are_empty(swarm: Swarm, flags: str, warns: bool) -> None:
    warning = "each new replica gets an empty volume"
    swarm.run(f"service create -d --name db --mount {flags} web:1")
    assert swarm.run("service scale -d db=3").count(warning) == warns
    assert warning not in swarm.run("service scale -d db=2")


def test_a_deployment_that_scales_up_a_database_says_so_too(swarm: Swarm) -> None:
    swarm.deploy(compose(1, image="db:1"))
    assert swarm.deploy(compose(2, image="db:1"), "-d").count("each new replica gets an empty volume s_files") == 1


def test_the_port_of_an_image_makes_a_database_at_its_first_deployment(swarm: Swarm) -> None:
    check_refusal(swarm.deploy(compose(image="db:1", volume="x-copies: 1"), code=10))
    swarm.deploy(compose(image="db:1"), "-d")
    assert "web" not in swarm.run(f"stack diff -c {swarm.file} s")


async def test_the_clients_of_docker_are_not_refused_and_what_they_made_may_stay(swarm: Swarm) -> None:
    client, mounts = SwarmClient(swarm.served), [{"Type": "volume", "Source": "files", "Target": "/data"}]
    task = {"ContainerSpec": {"Image": "web:1", "Mounts": mounts}}
    body = {"Name": "web", "TaskTemplate": task, "Mode": {"Replicated": {"Replicas": 2}}}
    assert (await client.ask("POST", "/services/create", body)).status == 201
    await until(lambda: len(swarm.served.api.snapshot.tasks) == 2)  # the same round gives the service its address
    found = (await client.ask("GET", "/services/web")).json
    found["Spec"]["Mode"]["Replicated"]["Replicas"] = 3
    scaled = await client.ask("POST", "/services/web/update", found["Spec"], version=str(found["Version"]["Index"]))
    assert scaled.status == 200, scaled
    swarm.run("service update -d --replicas 2 --image web:2 web")
    check_refusal(swarm.run("service scale -d web=3", 10))


@pytest.mark.slow
def test_a_service_of_the_previous_release_keeps_its_record_until_its_files_state_the_label(swarm: Swarm) -> None:
    as_of_previous_release(swarm, 3)
    swarm.served.run(swarm.api.transactions.update(migrate_roles))
    for replicas in (3, 1, 4):
        swarm.deploy(compose(replicas))
    assert record_of(swarm)["sign"] == "it writes to s_files"
    assert "it stays a database" in swarm.run("service inspect --pretty s_web")

    swarm.deploy(compose(4, image="bad", labels="swarm.database: 'false'"), code=7)
    assert record_of(swarm), "the rollback has taken the label back"

    swarm.deploy(compose(4, labels="swarm.database: 'false'"))
    assert not record_of(swarm) and "upgrade" not in swarm.run("service inspect --pretty s_web")
    swarm.deploy(compose(1))
    assert not migrate_roles(swarm.api.snapshot) and not record_of(swarm)


def test_a_dry_run_of_the_upgrade_lists_what_the_migration_records(swarm: Swarm) -> None:
    as_of_previous_release(swarm, 3)
    with closing(Session(Target(host=swarm.served.host).find())) as client:
        _, line = describe_kept_rules(client.control())
    assert line.startswith("  s_web: it stays a database") and "a volume on each node" in line
