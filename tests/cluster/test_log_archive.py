"""Logs outlive their tasks and their service, and a failed update shows the last lines."""

from collections.abc import Callable

from tests.support.lab import TestLab, temporary_lab
from tests.support.waiting import eventually

SCRIPT = """
echo version $V
[ $V = good ] && exec sleep 1000
printf Applying...; echo 'ValueError: no table' >&2; echo '    ^' >&2; exit 3
"""


def test_the_log_of_a_good_release_outlives_a_crash_loop(provide_web_image: Callable[[TestLab], None]) -> None:
    with temporary_lab(1, 1) as lab:
        provide_web_image(lab)

        def logs(*words: str) -> str:
            return lab.swarmctl("service", "logs", *words)

        lab.swarmctl("swarm", "update", "--task-history-limit", "1")
        lab.swarmctl(
            "service", "create", "--name", "app", "--env", "V=good", "--constraint", "node.hostname==w1", "--init",
            "web", "/bin/sh", "-c", SCRIPT,
        )  # fmt: skip
        (good,) = lab.running("app")
        eventually(lambda: "version good" in logs("app"))

        pausing = ("--update-failure-action=pause", "--update-monitor=60s")
        code, said = lab.refused("service", "update", *pausing, "--env-add", "V=bad", "app")
        assert code == 7 and "Last lines of app.1 on w1:" in said and "  | ValueError: no table" in said
        eventually(lambda: good.id not in {task.id for task in lab.tasks("app")})
        assert "version good" not in logs("app")
        assert f"app.1.{good.id[:12]}@w1 | version good" in logs("--since", "1h", "app")

        lab.swarmctl("service", "rm", "app")
        state = lab.host("w1").state_directory
        eventually(lambda: not any((state / "tasks").iterdir()))
        lab.kill_daemon("w1")
        lab.start_daemon("w1")
        eventually(lambda: logs("--all", "--raw", "app").startswith("version good\nversion bad\n"))
        assert logs("--all", "--raw", good.id[:12]) == "version good\n"

        lab.swarmctl("swarm", "leave", node="w1")
        assert not (state / "logs" / "tasks").exists()
