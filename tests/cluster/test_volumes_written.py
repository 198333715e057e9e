"""Nodes report what tasks write outside of volumes: to directories of the host, and among the files of their image."""

import tarfile
from pathlib import Path

from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types

from tests.support.lab import TestLab
from tests.support.waiting import eventually


def status_of(lab: TestLab, task_id: str) -> types.TaskStatus:
    return lab.ask(lambda stub: stub.GetTask(control.GetRequest(reference=task_id))).task.status


def test_a_node_reports_the_directories_in_which_a_task_has_changed_files(lab: TestLab, tmp_path: Path) -> None:
    names = ("read", "written", "unwatched", "last", "logs")
    for name in names:
        (tmp_path / name).mkdir()
    mounts = [f"--mount=type=bind,source={tmp_path / name},target=/{name}" for name in names]
    mounts += [f"--mount=source={name},target=/{name}" for name in ("uploads", "idle")]
    script = "trap 'echo a >/last/a; exit' TERM; sleep 600 & wait"
    lab.swarmctl(
        "service",
        "create",
        "--name=writer",
        "--stop-signal=SIGTERM",
        "--constraint=node.hostname==w1",
        *mounts,
        "web",
        "sh",
        "-c",
        script,
    )
    (task,) = lab.running("writer")

    def changed() -> set[str]:
        return {Path(each).name for each in status_of(lab, task.id).changed_directories}

    (tmp_path / "read/of the host").write_text("text")
    lab.swarmctl("exec", "writer", "sh", "-c", "cat /read/*; echo a >/logs/a; echo a >/written/a")
    eventually(changed, timeout=2)
    assert changed() == {"written"}
    lab.swarmctl("exec", "writer", "sh", "-c", "echo a >/uploads/a")
    eventually(lambda: status_of(lab, task.id).written_volumes == ["uploads"], timeout=2)

    (tmp_path / "read/of the host").unlink()  # after a crash, it could pass for the task's
    lab.kill_daemon("w1")
    lab.inside(task.id, "sh", "-c", "echo a >/unwatched/a")
    lab.start_daemon("w1")
    eventually(lambda: changed() == {"written", "unwatched"})

    lab.swarmctl("service", "stop", "writer")
    eventually(lambda: status_of(lab, task.id).state == types.TASK_STATE_SHUTDOWN)
    assert changed() == {"written", "unwatched", "last"}
    assert status_of(lab, task.id).written_volumes == ["uploads"]


def test_a_writable_mount_of_the_project_is_only_for_services_that_have_it(lab: TestLab, tmp_path: Path) -> None:
    (tmp_path / "Dockerfile").write_text("FROM web\nCOPY . /code\n")
    (tmp_path / ".dockerignore").write_text("compose.yaml\n")
    deploy = ("stack", "deploy", "--quiet", "-c", str(tmp_path / "compose.yaml"), "code")

    def compose(mounts: str) -> None:
        keys = "build: ., stop_grace_period: 1s, deploy: {update_config: {monitor: 300ms}}"
        (tmp_path / "compose.yaml").write_text(f"services: {{web: {{{keys}, volumes: [{mounts}]}}}}")

    try:
        compose("")
        lab.swarmctl(*deploy)
        (task,) = lab.running("code_web")
        compose("'.:/code'")
        assert "remove the mount, add :ro, or replace it with a volume for the data" in lab.refused(*deploy)[1]

        lab.swarmctl("service", "update", "--label-add", "swarm.project-paths=/code", "code_web")
        lab.swarmctl(*deploy)
        lab.inside(task.id, "sh", "-c", "echo order >/code/db.sqlite3")
        eventually(lambda: "has written /code/db.sqlite3" in lab.run("status").stdout)
        assert lab.run("status").returncode

        compose("")
        lab.swarmctl(*deploy)
        assert "db.sqlite3" not in lab.run("status").stdout
        lab.swarmctl("stack", "rollback", "code")
        eventually(lambda: "has written /code/db.sqlite3" in lab.run("status").stdout)
    finally:
        lab.run("stack", "rm", "code")


def test_a_volume_is_filled_after_a_promotion_as_empty_but_not_after_a_restore(lab: TestLab, tmp_path: Path) -> None:
    mount = "--mount=source=site,target=/www,volume-label=swarm.owner=1000"
    lab.swarmctl("service", "create", "--name=site", "--constraint=node.role==worker", mount, "web")
    (first,) = lab.running("site")
    look = ("exec", "site", "sh", "-c", "stat -c %u /www; ls /www")
    shipped = lab.swarmctl(*look).split()
    assert shipped[0] == "1000" and shipped[1:]
    lab.swarmctl("exec", "site", "touch", "/www/own")
    home, _ = lab.task_pid(first.id)
    other = "w2" if home == "w1" else "w1"
    try:
        lab.swarmctl("service", "stop", "site")
        lab.swarmctl("volume", "promote", "--empty", "--force", "--node", other, "site")
        lab.swarmctl("service", "start", "site")
        assert lab.swarmctl(*look).split() == shipped

        with tarfile.open(tmp_path / "empty.tar", "w") as archive:
            (tmp_path / "empty").mkdir()
            archive.add(tmp_path / "empty", ".")
        lab.swarmctl("service", "stop", "site")
        lab.shell(f"volume restore site <{tmp_path}/empty.tar")
        lab.swarmctl("service", "start", "--detach", "site")
        assert eventually(lambda: lab.swarmctl(*look)).split()[1:] == []
    finally:
        lab.remove_services()
        lab.run("volume", "rm", "site")
