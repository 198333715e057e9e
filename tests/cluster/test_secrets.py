"""Secrets and configs on real hosts: where their content is, where it is not, and how it is updated."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.lab import TestLab
from tests.support.labs.leaks import in_arguments, on_disks
from tests.support.waiting import eventually

CONTENT = "sesame-7f3a"
NEWER = "barley-19c2"


@pytest.fixture
def lab_with_files(lab: TestLab, tmp_path: Path) -> Iterator[TestLab]:
    """The lab with the secret `key` and the config `site`."""
    (tmp_path / "key").write_text(CONTENT)
    (tmp_path / "newer").write_text(NEWER)
    (tmp_path / "site").write_text('{{.Task.Slot}} {{ secret "key" }}')
    lab.swarmctl("secret", "create", "key", str(tmp_path / "key"))
    lab.swarmctl("config", "create", "--template-driver", "golang", "site", str(tmp_path / "site"))
    yield lab
    lab.remove_services()
    lab.swarmctl("secret", "rm", "key")
    lab.swarmctl("config", "rm", "site")


def holders(lab: TestLab) -> set[str]:
    """The hosts that hold secrets or configs of tasks in memory."""
    return {host.name for host in lab.layout.hosts if any((host.run_directory / "files").iterdir())}


@pytest.mark.essential
def test_a_secret_is_in_its_containers_and_nowhere_else(lab_with_files: TestLab, tmp_path: Path) -> None:
    lab = lab_with_files
    lab.swarmctl(
        "service", "create", "--name", "web", "--replicas", "2", "--constraint", "node.role==worker",
        "--secret", "source=key,uid=7,gid=8,mode=0440", "--config", "site", "--update-monitor", "100ms", "web",
    )  # fmt: skip
    tasks = lab.running("web")
    for task in tasks:
        assert lab.inside(task.id, "stat", "-c", "%u:%g %a", "/run/secrets/key").split() == ["7:8", "440"]
        assert lab.inside(task.id, "cat", "/run/secrets/key") == CONTENT
        assert lab.inside(task.id, "cat", "/site") == f"{task.name.rpartition('.')[2]} {CONTENT}"
        mounts = lab.inside(task.id, "cat", "/proc/self/mountinfo").splitlines()
        (mount,) = (line.split() for line in mounts if " /run/secrets/key " in line)
        assert "ro" in mount[5].split(",") and "tmpfs" in mount
    assert holders(lab) == {task.node for task in tasks}
    assert (on_disks(lab, CONTENT), in_arguments(lab, CONTENT)) == ([], [])
    assert CONTENT not in lab.swarmctl("secret", "inspect", "key") + lab.swarmctl("service", "inspect", "web")
    assert 'secret "key" is used by service "web"' in lab.refused("secret", "rm", "key")[1]

    planned = lab.swarmctl("secret", "rotate", "--dry-run", "key")
    assert {line.split()[0] for line in planned.splitlines()[1:]} == {task.id[:12] for task in tasks}
    lab.swarmctl("secret", "rotate", "key", str(tmp_path / "newer"))
    replaced = lab.running("web")
    assert len(replaced) == 2 and not {task.id for task in replaced} & {task.id for task in tasks}
    assert {lab.inside(task.id, "cat", "/run/secrets/key") for task in replaced} == {NEWER}
    lab.swarmctl("service", "rollback", "web")
    assert {lab.inside(task.id, "cat", "/run/secrets/key") for task in lab.running("web")} == {CONTENT}
    lab.remove_services()
    eventually(lambda: not holders(lab))


def test_secrets_survive_a_restart_of_the_daemon_and_of_the_host(lab_with_files: TestLab) -> None:
    lab = lab_with_files
    lab.swarmctl("service", "create", "--name", "web", "--constraint", "node.hostname==w1", "--secret", "key", "web")
    (task,) = lab.running("web")
    lab.kill_daemon("w1")
    lab.start_daemon("w1")
    lab.wait_ready("w1")
    assert lab.inside(task.id, "cat", "/run/secrets/key") == CONTENT
    assert [found.id for found in lab.running("web")] == [task.id]

    lab.kill("w1")  # clears its memory, but keeps its disk
    lab.start("w1")

    def replaced() -> bool:
        found = [other.id for other in lab.running("web") if other.id != task.id]
        return len(found) == 1 and lab.inside(found[0], "cat", "/run/secrets/key") == CONTENT

    eventually(replaced, timeout=60)
    assert on_disks(lab, CONTENT) == []
