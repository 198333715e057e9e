"""No command gives a path with files an empty volume, unless the user has agreed to that."""

from collections.abc import Iterator
from copy import deepcopy
from pathlib import Path
from typing import Any

import pytest
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.rpc import reads
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types
from swarm.v1.node_pb2 import FindNodeVolumeResponse

from orchestrator.core.store import SetTaskStatus, Update, copy_of
from orchestrator.features.delivery.releases.contents import capture_stack
from orchestrator.features.delivery.releases.left_data import describe_data_left_behind
from tests.support.cli.releases import QUICK, SilentAgent, Swarm, compose
from tests.support.managers.api import ServedApi

FRESH = "{labels: {swarm.fresh: 'true'}}"


class Agent(SilentAgent):
    def __init__(self) -> None:
        self.empty: set[str] = set()

    def unary_unary(self, path: str, **_: Any) -> Any:
        async def find(request: Any, **_: Any) -> FindNodeVolumeResponse:
            asked = {request.name, f"{request.name}/{request.subpath}"}
            return FindNodeVolumeResponse(found=True, is_empty=not asked.isdisjoint(self.empty))

        return find if path == reads.FIND_VOLUME.method else super().unary_unary(path)


@pytest.fixture
def agent() -> Agent:
    return Agent()


@pytest.fixture
def swarm(tmp_path: Path, capsys: pytest.CaptureFixture[str], agent: Agent) -> Iterator[Swarm]:
    with ServedApi(tmp_path / "control.sock", lambda _: agent) as served:
        made = Swarm(served, tmp_path, capsys)
        work = served.run(made.start())
        yield made
        served.run(cancel_and_wait(work))


def mounted(swarm: Swarm) -> list[str]:
    return [mount.source for service in swarm.api.snapshot.services for mount in service.spec.task.container.mounts]


def report(swarm: Swarm, *names: str) -> None:
    node = copy_of(swarm.api.snapshot.nodes["m1"])
    node.description.used_volumes.extend(types.UsedVolume(name=name) for name in names)
    swarm.served.run(swarm.api.transactions.commit([Update(node)]))


@pytest.mark.parametrize(
    ("before", "after", "flags"),
    [
        (compose(), compose("date:/data/"), ""),
        (compose(), compose(volumes="data: {name: other}"), "--detach"),
        (compose(), compose("/data"), ""),
        (compose(), compose("date:/data", service="postgres"), "--prune"),
        (compose(), compose("date:/data", service="postgres"), ""),
        (compose("./db:/data"), compose("./postgres:/data", service="postgres"), "--prune"),
        (compose(volumes="data: {name: 'a-{{.Task.Slot}}'}"), compose(volumes="data: {name: 'b-{{.Task.Slot}}'}"), ""),
    ],
)
def test_a_script_needs_yes(swarm: Swarm, before: str, after: str, flags: str) -> None:
    swarm.deploy(before)
    old = mounted(swarm)
    refusal = swarm.deploy(after, f"-q {flags}", code=10)
    assert f"its data is in {old[0].replace('{{.Task.Slot}}', '1')}" in refusal and "--yes" in refusal
    assert mounted(swarm) == old
    swarm.deploy(after, f"-q --yes {flags}")
    assert mounted(swarm) != old


def mounting(*mounts: str) -> str:
    return compose().replace("'data:/data'", ", ".join(mounts))


def part(subpath: str, target: str = "/data") -> str:
    return f"{{type: volume, source: data, target: {target}, volume: {{subpath: {subpath}}}}}"


@pytest.mark.parametrize(
    ("before", "after", "refusal"),
    [
        ([part("a")], [part("new")], "the empty directory s_data/new at /data, but its data is in s_data/a"),
        (["data:/data"], [part("new")], "the empty directory s_data/new at /data, but its data is in s_data."),
        (["data:/data"], ["data:/date"], "an empty directory at /data, but its data is in s_data."),
        (["data:/data/new"], ["data:/data"], "the empty directory s_data/new at /data/new"),
        ([part("a")], [part("b")], ""),
        ([part("new")], [part("new", "/date")], ""),
        ([part("a", "/data/a")], ["data:/data"], ""),
        ([part("a"), part("b", "/b")], [part("a")], ""),
        (["data:/data:ro"], ["data:/date:ro"], ""),
        (["data:/data"], [], ""),
        (["data:/data"], ["{type: tmpfs, target: /data}", "data:/date"], ""),
    ],
)
def test_another_subpath_or_target_needs_yes_if_a_path_with_files_becomes_empty(
    swarm: Swarm, agent: Agent, before: list[str], after: list[str], refusal: str
) -> None:
    swarm.deploy(mounting(*before))
    report(swarm, "s_data")
    agent.empty.add("s_data/new")
    if refusal:
        assert refusal in swarm.deploy(mounting(*after), code=10)
    assert "Updating service s_db" in swarm.deploy(mounting(*after), "-q" + " --yes" * bool(refusal))


def test_one_service_needs_yes_for_another_target(swarm: Swarm) -> None:
    swarm.deploy(compose())
    move = "service update -q --no-resolve-image --mount-rm /data --mount-add source=s_data,target=/date s_db"
    assert "an empty directory at /data" in swarm.run(move, 10)
    swarm.run(f"{move} --yes")


@pytest.mark.parametrize("mount", ["data:/data", "/srv/db:/date"])
@pytest.mark.parametrize("is_written", [False, True])
def test_a_directory_of_the_host_counts_once_a_task_has_written_there(
    swarm: Swarm, is_written: bool, mount: str
) -> None:
    swarm.deploy(compose("/srv/db:/data"))
    (task,) = swarm.api.snapshot.tasks
    status = copy_of(task).status
    status.changed_directories.extend(["/srv/db"] * is_written)
    swarm.served.run(swarm.api.transactions.commit([SetTaskStatus(task.id, status)]))
    if is_written:
        assert "at /data, but its data is in /srv/db" in swarm.deploy(compose(mount), code=10)
    assert "Updating service s_db" in swarm.deploy(compose(mount), "-q" + " --yes" * is_written)


def test_a_renamed_service_with_the_same_relative_mount_keeps_its_volume(swarm: Swarm) -> None:
    swarm.deploy(compose("./db:/data"))
    old = mounted(swarm)
    swarm.deploy(compose("./db:/data", service="postgres"), "-q --prune")
    assert set(mounted(swarm)) == set(old)


def test_the_managers_refuse_it_too(swarm: Swarm, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("orchestrator.cli.commands.stack.deploy.confirm_empty_volumes", lambda *_: ())
    swarm.deploy(compose())
    assert "its data is in s_data" in swarm.deploy(compose("date:/data"), code=10)


@pytest.mark.parametrize(("target", "settings"), [("/data", FRESH), ("/var/cache/db", "")])
def test_a_cache_is_exempt(swarm: Swarm, target: str, settings: str) -> None:
    swarm.deploy(compose(f"data:{target}", f"data: {settings}"))
    swarm.deploy(compose(f"date:{target}"))
    assert mounted(swarm) == ["s_date"]


def test_a_volume_without_files_is_exempt_although_a_task_uses_it(swarm: Swarm, agent: Agent) -> None:
    swarm.deploy(compose())
    agent.empty.add("s_data")
    swarm.deploy(compose("date:/data"))
    assert mounted(swarm) == ["s_date"]


def test_a_volume_with_files_may_take_the_place_of_another(swarm: Swarm, agent: Agent) -> None:
    swarm.deploy(compose())
    report(swarm, "s_date")
    agent.empty.add("s_date")
    swarm.deploy(compose("date:/data"), code=10)
    agent.empty.clear()
    swarm.deploy(compose("date:/data"))


@pytest.mark.parametrize("is_written", [False, True])
def test_a_rollback_returns_to_the_old_volume_if_the_new_one_has_no_files(
    swarm: Swarm, agent: Agent, is_written: bool
) -> None:
    swarm.deploy(compose())
    swarm.deploy(compose("date:/data"), "-q --yes")
    agent.empty.update(() if is_written else ["s_date"])
    printed = swarm.run("stack rollback -q s")
    assert mounted(swarm) == ["s_date" if is_written else "s_data"]
    assert ("keeps the volume s_date" in printed and "the earlier data is in s_data" in printed) == is_written


def test_a_push_waits_even_if_another_service_keeps_the_volume(swarm: Swarm) -> None:
    site = f"{{image: 'web:1', volumes: ['data:/data'], labels: {{swarm.database: 'false'}}, deploy: {QUICK}}}"
    swarm.deploy(f"services: {{a: {site}, b: {site}}}\nvolumes: {{data: }}")
    snapshot = swarm.api.snapshot
    stack = capture_stack(snapshot, "s")
    stack.services[0].task.container.mounts[0].source = "s_date"
    assert describe_data_left_behind(snapshot, stack, prune=True) == [
        "s_a would get the empty volume s_date at /data, but its data is in s_data"
    ]
    assert not describe_data_left_behind(snapshot, stack, prune=True, empty={"s_data"})


def test_one_service_needs_yes_too_but_other_clients_get_a_warning(swarm: Swarm) -> None:
    swarm.deploy(compose())
    swap = "service update -q --no-resolve-image --mount-add source=date,target=/data s_db"
    assert "its data is in s_data" in swarm.run(f"{swap} --dry-run")
    assert "its data is in s_data" in swarm.run(swap, 10) and mounted(swarm) == ["s_data"]
    swarm.run(f"{swap} --yes")
    assert "its data is in date" in swarm.run("service rollback -q s_db", 10), "no node has s_data"

    service = swarm.api.snapshot.services.by_name("s_db")
    spec = deepcopy(service.spec)
    spec.task.container.mounts[0].source = "other"
    request = control.UpdateServiceRequest(reference="s_db", spec=spec, version=service.meta.version)
    warnings = swarm.served.call("UpdateService", request).warnings
    assert "s_db gets the empty volume other at /data, but its data is in date" in warnings
