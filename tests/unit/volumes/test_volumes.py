"""Volumes from the command line through a manager to the agents of two nodes, all in this process."""

import errno
import gzip
import io
import json
import re
import tarfile
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from unittest.mock import AsyncMock, Mock, patch

import pytest
from swarm.basics.clock import timestamp
from swarm.basics.errors import DeadlineExceeded, InvalidArgument, ResourceExhausted, Unavailable
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types
from swarm.v1.control_pb2 import VolumeOnNode

from agent.services.volumes import NodeVolumesService
from agent.volumes import inventory, store
from agent.volumes.copies import VolumeMetadata, write_metadata
from agent.volumes.history import VersionHistory
from agent.volumes.store import VolumeStore
from orchestrator.api.listing import MAX_PAGE
from orchestrator.core.store import Create, Update, copy_of
from tests.support.hostile_archives import OUTSIDE, Member, tar
from tests.support.volumes.two_nodes import STANDALONE, Result, Swarm, mounting, swarm

__all__ = ["swarm"]


def test_a_declared_volume_is_listed_and_named_by_the_services_that_mount_it(swarm: Swarm) -> None:
    options = ("-d", "local", "-o", "type=tmpfs", "-o", "device=tmpfs", "--label", "tier=gold")
    assert swarm.run("volume", "create", *options, "fast").output == b"fast\n"
    assert swarm.run("volume", "create", *options, "fast").output == b"fast\n", "the same again is no error"
    assert swarm.run("volume", "create", "fast").code == 4
    swarm.make("w1", "plain")
    assert swarm.names() == ["fast", "plain"]
    assert swarm.names("label=tier=gold") == swarm.names("name=as") == ["fast"]
    assert swarm.names("node=w1") == ["plain"]
    service = swarm.api.call("CreateService", control.CreateServiceRequest(spec=mounting("web", "fast"))).service
    assert service.spec.task.container.mounts[0].declared.name == "fast"
    assert swarm.names("dangling=true") == ["plain"] and swarm.names("dangling=false") == ["fast"]
    refused = swarm.run("volume", "rm", "fast")
    assert refused.code == 4 and 'is used by service "web"' in refused.errors
    lines = swarm.run("volume", "ls").output.decode().splitlines()
    assert [line.split() for line in lines] == [
        ["DRIVER", "VOLUME", "NAME", "NODES", "USED", "BY"], ["local", "fast", "web"], ["local", "plain", "w1"]
    ]  # fmt: skip


def test_a_volume_is_not_declared_before_the_secret_of_its_backups_exists(swarm: Swarm) -> None:
    create = ("volume", "create", "--backup-to", "/backups", "--backup-secret", "vault", "data")
    assert 'secret "vault" was not found; create it with a line RESTIC_PASSWORD=' in swarm.run(*create).errors
    assert not swarm.names()
    swarm.run("secret", "create", "vault", "-", stdin=b"RESTIC_PASSWORD=sesame\n")
    assert swarm.run(*create).output == b"data\n"


def test_scaling_a_service_never_replaces_its_tasks_for_a_volume_declared_later(swarm: Swarm) -> None:
    swarm.api.call("CreateService", control.CreateServiceRequest(spec=mounting("web", "data")))
    refused = swarm.run("volume", "create", "-o", "type=tmpfs", "-o", "device=tmpfs", "data")
    assert refused.code == 4 and 'used by service "web"' in refused.errors
    assert swarm.run("volume", "create", "data").code == 0
    assert swarm.run("service", "scale", "--detach", "web=2").code == 0
    assert len(swarm.api.api.snapshot.revisions) == 1


def test_nodes_that_do_not_answer_are_named(swarm: Swarm) -> None:
    swarm.make("w1", "data")
    swarm.api.run(swarm.add_node("w2", 3))
    listed = swarm.run("volume", "ls", "-q")
    assert listed.output == b"data\n" and 'node "w2" does not answer' in listed.errors
    removed = swarm.run("volume", "rm", "data")
    assert removed.output == b"data\n" and 'node "w2" does not answer' in removed.errors
    assert not (swarm._directory / "w1" / "volumes" / "data").exists()


@pytest.mark.slow
def test_prune_names_what_it_removes_and_says_how_much_space_came_back(swarm: Swarm) -> None:
    (swarm.make("m1", "old") / "file").write_bytes(bytes(3_000_000))
    (swarm.make("w1", "old") / "file").write_bytes(bytes(2_000_000))
    swarm.make("w1", "used")
    swarm.api.call("CreateService", control.CreateServiceRequest(spec=mounting("web", "used")))
    assert swarm.run("volume", "prune", "-f").output == b"Total reclaimed space: 0B\n", "only anonymous ones"
    asked = swarm.run("volume", "prune", "--all")
    assert asked.code != 0 and "  old\n" in asked.errors and swarm.names() == ["old", "used"]
    pruned = swarm.run("volume", "prune", "--all", "--force").output.decode().splitlines()
    assert pruned[0] == "old" and pruned[-1].startswith("Total reclaimed space: 5")
    assert swarm.names() == ["used"]


def test_a_volume_whose_files_cannot_be_counted_in_time_is_listed_and_removed(
    swarm: Swarm, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def too_slow(paths: list[Path], **_: object) -> list[int]:
        raise DeadlineExceeded("`agent.host.trees` did not end within 60 s and was killed")

    monkeypatch.setattr(inventory, "tree_sizes", too_slow)
    swarm.make("w1", "mail")
    assert swarm.run("volume", "ls", "-s").output.splitlines()[1].split() == [b"local", b"mail", b"w1", b"unknown"]
    assert swarm.run("volume", "rm", "mail").output == b"mail\n"
    assert swarm.names() == []


def test_one_process_counts_all_volumes_unless_one_is_huge(swarm: Swarm, monkeypatch: pytest.MonkeyPatch) -> None:
    counted: list[list[str]] = []

    async def count(paths: list[Path], **_: object) -> list[int]:
        counted.extend([[path.name for path in paths]] if paths else [])
        if any(path.name == "huge" for path in paths):
            raise DeadlineExceeded("`agent.host.trees` did not end in time and was killed")
        return [7] * len(paths)

    def sizes() -> list[bytes]:
        return [line.split()[-1] for line in swarm.run("volume", "ls", "-s").output.splitlines()[1:]]

    monkeypatch.setattr(inventory, "tree_sizes", count)
    swarm.make("w1", "mail")
    swarm.make("w1", "news")
    assert (sizes(), counted) == ([b"7B", b"7B"], [["mail", "news"]])
    swarm.make("w1", "huge")
    assert sizes() == [b"unknown", b"7B", b"7B"]


def test_prune_leaves_an_anonymous_volume_to_its_task(swarm: Swarm) -> None:
    volume = types.VolumeSpec(name="anonymous.t9.0")
    swarm.api.run(swarm.nodes["w1"].provide("t9", volume, None))
    swarm.make("w1", "anonymous.lost.0")
    assert swarm.names("dangling=true") == ["anonymous.lost.0"]
    assert swarm.run("volume", "prune", "--force").output.splitlines()[0] == b"anonymous.lost.0"
    assert swarm.names() == ["anonymous.t9.0"]


@pytest.mark.slow
def test_a_backup_restores_a_volume_onto_another_node(swarm: Swarm) -> None:
    source = swarm.make("m1", "data")
    (source / "large").write_bytes(bytes(range(256)) * 20_000)
    (source / "large").chmod(0o640)
    (source / "link").symlink_to("large")
    archive = swarm.run("volume", "backup", "data").output
    (volume,) = json.loads(swarm.run("volume", "inspect", "data").output)
    assert [node["node_name"] for node in volume["nodes"]] == ["host1"]

    lost = swarm.run("volume", "restore", "other", stdin=archive)
    assert lost.code == 3 and "--node" in lost.errors
    restored = swarm.run("volume", "restore", "--node", "w1", "data", stdin=archive)
    assert restored.output == b"data\n", restored.errors
    target = swarm._directory / "w1" / "volumes" / "data"
    assert (target / "large").read_bytes() == (source / "large").read_bytes()
    assert (target / "large").stat().st_mode == (source / "large").stat().st_mode
    assert (target / "link").is_symlink()
    assert "--node" in swarm.run("volume", "backup", "data").errors, "now two nodes have it"


def test_a_restore_of_one_of_several_volumes_asks(swarm: Swarm, monkeypatch: pytest.MonkeyPatch) -> None:
    mounts = []
    for name in ("rows", "files"):
        swarm.make("m1", name)
        mounts += ["--mount", f"source={name},target=/{name}"]
    created = swarm.run("service", "create", "-d", "--no-resolve-image", "--replicas", "0", *mounts, "web")
    assert created.code == 0, created.errors
    monkeypatch.setattr("typer.confirm", confirm := Mock())
    restored = swarm.run("volume", "restore", "--restart", "--at", "latest", "rows", is_terminal=True)
    assert "these volumes will be ahead of it: files" in restored.errors
    assert confirm.called


def cut(archive: bytes) -> bytes:
    """Whole files, but not the end: tar itself does not notice."""
    with tarfile.open(fileobj=io.BytesIO(archive)) as opened:
        return archive[: opened.getmembers()[-1].offset]


@pytest.mark.slow
@pytest.mark.parametrize("damage", [cut, lambda archive: archive[:700], lambda _: b"no archive at all" * 100])
def test_a_broken_archive_leaves_the_old_content(swarm: Swarm, damage: Callable[[bytes], bytes]) -> None:
    path = swarm.make("w1", "data")
    (path / "a").write_text("old")
    (path / "b").write_text("old")
    archive = swarm.run("volume", "backup", "data").output
    (path / "a").write_text("new")
    refused = swarm.run("volume", "restore", "data", stdin=damage(archive))
    assert refused.code == 2 and "left as it was" in refused.errors
    assert {each.name: each.read_text() for each in path.iterdir()} == {"a": "new", "b": "old"}
    assert list((path.parent / store.SCRATCH).iterdir()) == []


@pytest.mark.parametrize("members", OUTSIDE)
def test_a_hostile_archive_writes_only_into_the_volume(
    swarm: Swarm, members: Callable[[str], list[Member]], tmp_path: Path
) -> None:
    """GNU tar sees to that, with the options that restore a volume's owners, ACLs and attributes."""
    swarm.make("w1", "data")
    outside = tmp_path / "outside"
    outside.mkdir()
    (outside / "kept").write_text("as it was")
    swarm.run("volume", "restore", "data", stdin=tar(members(str(outside))))
    assert {path.name: path.read_text() for path in outside.iterdir()} == {"kept": "as it was"}


def test_a_transfer_that_breaks_off_leaves_the_old_content(swarm: Swarm) -> None:
    path = swarm.make("w1", "data")
    (path / "a").write_text("old")
    archive = swarm.run("volume", "backup", "data").output
    start = control.VolumeTransfer.Start(name="data", restore=True)
    requests = [control.VolumeTransfer(start=start), control.VolumeTransfer(data=archive)]
    (path / "a").write_text("new")
    managers = swarm.api.session.control()
    with pytest.raises(Exception, match="left as it was"):
        list(managers.send_stream(lambda stub: stub.TransferVolume, iter(requests), timeout=20))
    assert (path / "a").read_text() == "new"


def test_a_backup_that_breaks_off_says_that_the_archive_is_incomplete(
    swarm: Swarm, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def broken(_: NodeVolumesService, name: str) -> AsyncIterator[control.VolumeTransfer]:
        yield control.VolumeTransfer(data=b"part")
        raise Unavailable(f"the node lost {name}")

    swarm.make("w1", "data")
    monkeypatch.setattr(NodeVolumesService, "_backup", broken)
    result = swarm.run("volume", "backup", "data")
    assert result.code != 0 and result.output == b"part" and "The archive is incomplete" in result.errors


def test_a_volume_is_backed_up_and_not_replaced_while_a_task_uses_it(swarm: Swarm) -> None:
    swarm.make("w1", "data")
    swarm.api.run(swarm.nodes["w1"].provide("t9", types.VolumeSpec(name="data"), None))
    backup = swarm.run("volume", "backup", "data")
    assert backup.code == 0 and backup.output
    refused = swarm.run("volume", "restore", "--node", "w1", "data")
    assert refused.code == 4 and "t9; stop these tasks first" in refused.errors


def test_a_task_that_an_older_agent_started_keeps_its_volume(swarm: Swarm) -> None:
    """Such an agent wrote down nothing about volumes; the managers know the task's mounts."""
    swarm.make("w1", "data-1")
    request = control.CreateServiceRequest(spec=mounting("web", "data-{{.Task.Slot}}"))
    service = swarm.api.call("CreateService", request).service
    task = types.Task(id="t1", service_id=service.id, service_name="web", slot=1, node_id="w1")
    task.revision_id, task.desired_state = service.revision_id, types.TASK_STATE_RUNNING
    swarm.api.run(swarm.api.api.transactions.commit([Create(task)]))
    (volume,) = json.loads(swarm.run("volume", "inspect", "data-1").output)
    assert (volume["services"], volume["nodes"][0]["tasks"]) == (["web"], ["web.1"])
    for words in (("rm",), ("restore", "--node", "w1")):
        refused = swarm.run("volume", *words, "data-1")
        assert refused.code == 4 and 'used on node "w1" by web.1' in refused.errors


def test_a_stopped_service_keeps_volumes_whose_names_had_placeholders(swarm: Swarm) -> None:
    """`volume prune --all` removed the data of a stopped database with several tasks."""
    swarm.make("w1", "data-1")
    swarm.make("w1", "data-2")
    request = control.CreateServiceRequest(spec=mounting("db", "data-{{.Task.Slot}}"))
    service = swarm.api.call("CreateService", request).service
    task = types.Task(id="t1", service_id=service.id, service_name="db", slot=1, node_id="w1")
    task.revision_id, task.desired_state = service.revision_id, types.TASK_STATE_SHUTDOWN
    task.status.state = types.TASK_STATE_SHUTDOWN
    swarm.api.run(swarm.api.api.transactions.commit([Create(task)]))
    assert swarm.names("dangling=true") == ["data-2"]


def test_volumes_go_with_their_service_only_if_that_is_asked_for(swarm: Swarm) -> None:
    swarm.make("w1", "data")
    swarm.api.call("CreateService", control.CreateServiceRequest(spec=mounting("web", "data")))
    swarm.run("service", "rm", "web")
    assert swarm.names() == ["data"]


def test_a_down_node_is_not_asked(swarm: Swarm) -> None:
    node = copy_of(swarm.api.api.snapshot.nodes["w1"])
    node.status.state = types.NODE_STATE_DOWN
    swarm.api.run(swarm.api.api.transactions.commit([Update(node)]))
    assert 'node "w1" does not answer: it is down' in swarm.run("volume", "ls").errors


@pytest.mark.parametrize(
    "step", [(VolumeStore, "keep_as_volume"), (VolumeStore, "_record_time_of_use"), (VersionHistory, "record_restore")]
)
def test_a_restore_on_a_full_disk_loses_no_files(swarm: Swarm, step: tuple[type, str]) -> None:
    path = swarm.make("w1", "data")
    archive = swarm.run("volume", "backup", "data").output
    (path / "a").write_text("newer")
    with patch.object(*step, side_effect=OSError(errno.ENOSPC, "No space left on device")):
        assert "is full" in swarm.run("volume", "restore", "data", stdin=archive).errors
    assert [each.read_text() for each in path.parent.glob("data*/a")] == ["newer"]


def test_a_restore_gives_the_node_the_volume_and_a_backup_does_not(swarm: Swarm) -> None:
    nodes = [copy_of(node) for node in swarm.api.api.snapshot.nodes]
    for node in nodes:
        node.given.SetInParent()
    swarm.api.run(swarm.api.api.transactions.commit([Update(node) for node in nodes]))
    swarm.make("m1", "data")
    archive = swarm.run("volume", "backup", "data").output
    assert swarm.run("volume", "restore", "--node", "w1", "data", stdin=archive).code == 0
    assert {node.id: node.given.names for node in swarm.api.api.snapshot.nodes} == {"m1": [], "w1": ["data"]}


def test_a_restore_keeps_the_old_files(swarm: Swarm) -> None:
    path = swarm.make("w1", "data")
    archive = swarm.run("volume", "backup", "data").output
    (path / "a").write_text("newer")
    said = swarm.run("volume", "restore", "data", stdin=archive).errors
    _, aside = swarm.names()
    assert aside in said and (path.with_name(aside) / "a").read_text() == "newer"


def test_an_undeclared_volume_gets_copies_by_its_declaration(swarm: Swarm) -> None:
    swarm.make("w1", "data")
    assert "volume create --copies 1 date" in swarm.run("volume", "update", "--copies", "1", "date").errors
    assert "at least 28s" in swarm.run("volume", "create", "--copies", "1", "--failover", "1s", "data").errors


@pytest.mark.parametrize("command", ["create", "update"])
@pytest.mark.parametrize("model", [None, types.VolumeSpec(), types.VolumeSpec(name="d*", copies={"count": 2})])
def test_both_commands_give_copies_to_a_volume_that_no_user_has_declared(
    swarm: Swarm, command: str, model: types.VolumeSpec | None
) -> None:
    swarm.make("w1", "data")
    if model is not None:  # as after a move, or from a pattern
        data = types.Volume(id="v", spec=model, model=model)
        data.spec.name, data.spec.driver = "data", "local"
        swarm.api.run(swarm.api.api.transactions.commit([Create(data)]))
    label = "--label" if command == "create" else "--label-add"
    assert not swarm.run("volume", command, "--copies", "1", label, "a=b", "data").errors
    spec = swarm.api.api.snapshot.volumes.by_name("data").spec
    assert (spec.copies.count, spec.labels["a"]) == (1, "b")
    assert not swarm.run("volume", "create", "--copies", "1", "data").errors
    assert "exists already" in swarm.run("volume", "create", "--copies", "3", "data").errors


def test_a_node_says_whether_a_subpath_has_files(swarm: Swarm) -> None:
    volume = swarm.make("w1", "data")
    for name in ("full", "empty"):
        (volume / name).mkdir()
    (volume / "full/file").write_text("a")
    (volume / "outside").symlink_to(volume.parent / "missing")
    subpaths = ("", "full", "full/file", "empty", "missing", "outside")
    assert [each for each in subpaths if swarm.nodes["w1"].is_local_and_empty("data", each)] == ["empty", "missing"]


def test_the_list_shows_a_lost_primary_a_leftover_and_the_true_age_of_a_copy(swarm: Swarm) -> None:
    swarm.make("m1", "data")
    content = swarm.nodes["w1"].copies.complete_directory("data")
    content.mkdir(parents=True)
    write_metadata(
        content.with_name("about"), VolumeMetadata(volume="data", volume_id="v", contents_at=timestamp(86400))
    )
    lost = types.Node(id="w2", number=3, spec=types.NodeSpec(name="w2"))
    lost.status.state = types.NODE_STATE_DOWN
    lost.description.used_volumes.add(name="data")
    holder = swarm.api.call("GetNode", control.GetRequest(reference="w1")).node
    holder.description.volumes.add(name="data", contents_at=timestamp(1))
    data = types.Volume(id="v", spec=types.VolumeSpec(name="data"), home=types.VolumeHome(node_id="w2"))
    data.copies.add(node_id="w1")
    swarm.api.run(swarm.api.api.transactions.commit([Create(lost), Update(holder), Create(data)]))
    assert re.search(rb"w2 \(down\), w1 \(copy, [^)]*\), host1 \(used ", swarm.run("volume", "ls").output)
    assert b"1970-01-02" in swarm.run("volume", "inspect", "data").output
    swarm.make("w1", "data")  # as after a move away from there
    listed = swarm.run("volume", "ls").output
    assert listed.count(b"w1") == 1 and re.search(rb"w1 \(copy, [^)]*; used [^)]*\)", listed)


def lose_a_node_with(swarm: Swarm, volume: str) -> None:
    lost = types.Node(id="w2", number=3, spec=types.NodeSpec(name="w2"))
    lost.status.state = types.NODE_STATE_DOWN
    lost.description.used_volumes.add(name=volume)
    swarm.api.run(swarm.api.api.transactions.commit([Create(lost)]))


def test_a_backup_does_not_take_older_contents_because_a_node_is_down(swarm: Swarm) -> None:
    lose_a_node_with(swarm, "data")
    assert 'node "w2" is down' in swarm.run("volume", "backup", "data").errors
    swarm.make("w1", "data")
    for verb in ("backup", "restore"):
        refused = swarm.run("volume", verb, "data")
        assert not refused.output and "is on several nodes (w1, w2)" in refused.errors


def test_a_restore_on_another_node_says_that_tasks_do_not_follow(swarm: Swarm) -> None:
    swarm.make("m1", "data")
    spec = mounting("web", "data")
    spec.mode.replicated.replicas = 1
    swarm.api.call("CreateService", control.CreateServiceRequest(spec=spec))
    archive = swarm.run("volume", "backup", "data").output
    said = swarm.run("volume", "restore", "--node", "w1", "data", stdin=archive).errors
    assert "on host1 stay there" in said and "stop web, and then: swarmctl volume promote --node w1 data" in said


def test_a_name_of_one_letter_is_refused_but_can_be_removed(swarm: Swarm) -> None:
    assert "too short" in swarm.run("volume", "create", "a").errors
    swarm.api.run(swarm.api.api.transactions.commit([Create(types.Volume(id="v", spec=types.VolumeSpec(name="a")))]))
    assert swarm.run("volume", "rm", "a").code == 0 and not swarm.names()


def test_a_compressed_archive_is_refused_with_advice(swarm: Swarm) -> None:
    swarm.make("w1", "data")
    archive = gzip.compress(swarm.run("volume", "backup", "data").output)
    assert "zcat FILE |" in swarm.run("volume", "restore", "data", stdin=archive).errors


def test_a_volume_that_cannot_be_made_on_a_full_disk_leaves_no_file(swarm: Swarm) -> None:
    spec = swarm.make("w1", "other").with_name("..data.spec.new")
    spec.symlink_to("/dev/full")
    with pytest.raises(ResourceExhausted):
        swarm.api.run(swarm.nodes["w1"].create(types.VolumeSpec(name="data")))
    assert not spec.is_symlink()


def test_a_volume_with_a_single_writer_refuses_a_second_one_and_others_warn(swarm: Swarm) -> None:
    def create(name: str, volume: str, *flags: str, options: str = "") -> Result:
        mount = f"type=volume,source={volume},target=/data{options}"
        return swarm.run(
            "service", "create", "-d", "--no-resolve-image", "--name", name, "--mount", mount, *flags, "web"
        )

    assert swarm.run("volume", "create", "--single-writer", "rows").code == 0
    assert "but there are several replicas" in create("db", "rows", "--replicas", "2").errors
    assert "start-first" in create("db", "rows", "--update-order", "start-first").errors
    assert (create("db", "rows").code, create("reader", "rows", options=",readonly").code) == (0, 0)
    assert 'but service "db" writes to it' in create("second", "rows").errors
    assert "allows a single writer" in swarm.run("service", "scale", "-d", "db=2").errors
    assert swarm.run("volume", "update", "--no-single-writer", "rows").code == 0
    assert (
        swarm.run("service", "update", "-d", "--label-add", "swarm.database=false", "--replicas", "2", "db").code == 0
    )
    assert "cannot have a single writer" in swarm.run("volume", "update", "--single-writer", "rows").errors
    warned = create("shop", "carts", "--update-order", "start-first")
    assert warned.code == 0 and "two tasks may write to the volume carts at once" in warned.errors
    assert (
        "allows a single"
        in create("cache", "pages", "--replicas", "2", options=",volume-label=swarm.single-writer=true").errors
    )


def test_several_writers_of_a_plugins_volume_cause_a_warning(swarm: Swarm) -> None:
    mount = "type=volume,source=disk,target=/data,volume-driver=cloud"
    created = swarm.run("service", "create", "-d", "--no-resolve-image", "--name", "db", "--mount", mount, "web")
    assert created.code == 0 and "two tasks" not in created.errors
    assert "if the plugin cloud attaches a disk" in swarm.run("service", "scale", "-d", "db=2").errors


def test_a_refused_restore_of_a_lost_volume_leaves_its_service_started(swarm: Swarm) -> None:
    swarm.make("w1", "other")
    archive = swarm.run("volume", "backup", "other").output
    lose_a_node_with(swarm, "data")
    data = types.Volume(id="v", spec=types.VolumeSpec(name="data"), home=types.VolumeHome(node_id="w2"))
    swarm.api.run(swarm.api.api.transactions.commit([Create(data)]))
    spec = mounting("db", "data")
    spec.task.placement.constraints.append("node.id==w2")
    swarm.api.call("CreateService", control.CreateServiceRequest(spec=spec))
    refused = swarm.run("volume", "restore", "--force", "--restart", "--node", "w1", "data", stdin=archive)
    assert refused.code == 10 and "Stopping service db" in refused.errors
    assert not swarm.api.api.snapshot.services.by_name("db").stopped


@pytest.mark.parametrize(("obstacle", "said"), [("container", "remove these containers"), ("move", "moves to another")])
def test_a_restore_is_refused_before_it_stops_a_service(swarm: Swarm, obstacle: str, said: str) -> None:
    swarm.make("w1", "data", STANDALONE)
    archive = swarm.run("volume", "backup", "data").output
    home = types.VolumeHome(node_id="w1")
    if obstacle == "move":
        home.next_node_id = "m1"
    else:
        swarm.api.run(swarm.nodes["w1"].provide(STANDALONE, types.VolumeSpec(name="data"), None))
    swarm.api.commit([Create(types.Volume(id="v", spec={"name": "data"}, home=home))])
    swarm.api.call("CreateService", control.CreateServiceRequest(spec=mounting("db", "data")))
    refused = swarm.run("volume", "restore", "--restart", "data", stdin=archive)
    assert refused.code and said in refused.errors and "Stopping" not in refused.errors


def test_a_node_knows_a_volume_until_all_its_traces_are_removed(swarm: Swarm) -> None:
    store = swarm.nodes["w1"]
    assert not store.has_trace_of("data")
    path = swarm.make("w1", "data")
    assert store.has_trace_of("data")
    path.rmdir()  # its files are lost
    assert store.has_trace_of("data")
    assert swarm.run("volume", "rm", "data").code == 0
    assert not store.has_trace_of("data")


def test_one_round_of_calls_lists_more_volumes_than_fit_an_ordinary_page(
    swarm: Swarm, monkeypatch: pytest.MonkeyPatch
) -> None:
    names = [f"v{number:04}" for number in range(MAX_PAGE + 1)]
    listed = AsyncMock(return_value=[VolumeOnNode(spec=types.VolumeSpec(name=name)) for name in names])
    monkeypatch.setattr(swarm.nodes["w1"], "listed", listed)
    assert swarm.names() == names
    assert listed.call_count == 1


def test_a_worker_gets_no_backup_secret_by_reporting_the_volume(swarm: Swarm, tmp_path: Path) -> None:
    secret = types.Secret(id="s", number=1, spec={"name": "vault", "data": b"RESTIC_PASSWORD=hidden"})
    plan = {"target": str(tmp_path / "backups"), "secret": "vault"}
    swarm.api.commit([Create(secret), Create(types.Volume(id="v", spec={"name": "data", "backups": plan}))])
    swarm.make("w1", "data")
    start = control.VolumeTransfer(start={"name": "data", "restore": True, "backup_id": "b1"})

    async def requests() -> AsyncIterator[control.VolumeTransfer]:
        yield start

    async def restore() -> None:
        await anext(swarm.api.api.service.TransferVolume(requests(), None))

    with pytest.raises(InvalidArgument, match="to send it the backups' secret, name it with --node"):
        swarm.api.run(restore())


def test_the_list_names_the_removed_node_that_had_a_volume(swarm: Swarm) -> None:
    home = {"node_id": "gone", "generation": 1, "removed": {"hostname": "w9"}}
    swarm.api.commit([Create(types.Volume(id="v", spec={"name": "lost"}, home=home))])
    assert b"w9 (removed)" in swarm.run("volume", "ls").output
