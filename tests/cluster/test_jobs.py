"""Jobs on real hosts: they complete, run again on request, and keep their schedule if the leader changes."""

import pytest

from tests.support.lab import TestLab
from tests.support.waiting import eventually


@pytest.mark.essential
def test_a_job_completes_and_runs_again(lab: TestLab) -> None:
    lab.swarmctl(
        "service", "create", "--name", "count", "--mode", "replicated-job", "--replicas", "3", "--max-concurrent", "2",
        "--env", "PART={{.Task.Slot}}", "web", "/bin/sh", "-c", "echo part $PART",
    )  # fmt: skip
    assert "0/0 (3/3 completed)" in lab.swarmctl("service", "ls")
    expected = ["part 1", "part 2", "part 3"]
    eventually(lambda: sorted(lab.swarmctl("service", "logs", "--raw", "count").splitlines()) == expected)
    lab.swarmctl("service", "update", "--force", "count")
    assert [task.state for task in lab.tasks("count")] == ["complete"] * 6


def test_a_job_that_fails_makes_the_command_fail_with_the_reason(lab: TestLab) -> None:
    job = ("--mode", "global-job", "--constraint", "node.hostname==w1", "--restart-condition", "none")
    said = lab.refused("service", "create", "--name", "bad", *job, "web", "/bin/sh", "-c", "echo no input; exit 3")[1]
    assert "exit code 3: no input" in said and "is not restarted" in said


def test_a_planned_run_happens_once_if_the_leader_changes_before_and_after_it(lab: TestLab) -> None:
    lab.swarmctl(
        "service", "create", "--name", "tick", "--mode", "replicated-job", "--schedule", "* * * * *", "web", "true"
    )

    def each_ran_once() -> bool:
        planned = {run["planned_at"] for run in lab.services()["tick"]["service"]["runs"]}
        return bool(planned) and [task.state for task in lab.tasks("tick")] == ["complete"] * len(planned)

    lab.stop_manager(lab.leader())
    eventually(each_ran_once, timeout=150)
    lab.stop_manager(lab.leader())
    lab.swarmctl("service", "create", "--name", "next", "web")  # so the new leader has decided about all services
    eventually(each_ran_once)
