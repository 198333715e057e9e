"""Which hosts an upgrade changes, in which order, and when it refuses."""

from collections.abc import Mapping, Sequence
from dataclasses import replace

import pytest
from swarm.basics.errors import FailedPrecondition
from swarm.rules.feature_levels import OLDEST, SUPPORTED

from orchestrator.servers.upgrade.plan import (
    InspectedHost,
    Installed,
    ListedSwarm,
    Problem,
    UpgradePlan,
    check_may_finish,
    plan_rollback,
    plan_upgrade,
)
from tests.support.servers.upgrade_swarms import NEW, OLD, state

ALL = "m1 m2 m3 w1 w2 w3"


def upgrade(
    swarm: ListedSwarm,
    hosts: Mapping[str, InspectedHost],
    problems: Sequence[str] = (),
    *,
    parallelism: int = 1,
    force: bool = False,
) -> UpgradePlan:
    return plan_upgrade(swarm, hosts, NEW.version, list(map(Problem, problems)), parallelism=parallelism, force=force)


def rollback(swarm: ListedSwarm, hosts: Mapping[str, InspectedHost]) -> UpgradePlan:
    return plan_rollback(swarm, hosts, parallelism=1, force=False)


def order(plan: UpgradePlan) -> str:
    return " ".join("+".join(step.node.name for step in batch) for batch in plan.batches)


def test_followers_come_first_then_the_leader_then_batches_of_workers() -> None:
    plan = upgrade(*state(ALL), parallelism=2)
    assert (order(plan), plan.notes, plan.holds_level) == ("m2 m3 m1 w1+w2 w3", [], True)


@pytest.mark.parametrize("done", range(7))
def test_after_an_interruption_the_rest_is_upgraded_or_the_beginning_goes_back(done: int) -> None:
    names = order(upgrade(*state(ALL))).split()
    swarm, hosts = state(ALL, upgraded=names[:done])
    assert order(upgrade(swarm, hosts)).split() == names[done:]
    back = rollback(replace(swarm, unfinished=NEW.version), hosts)
    assert order(back).split() == names[:done] and not back.holds_level
    assert all((step.version, step.directory) == (OLD.version, OLD.directory) for step in back.steps)


def test_a_manager_that_did_not_return_comes_first_in_both_directions() -> None:
    swarm, hosts = state(ALL, upgraded=["m2", "m3"], down=["m3"])
    assert order(upgrade(swarm, hosts, ["manager m3 is not reachable"])) == "m3 m1 w1 w2 w3"
    assert order(rollback(swarm, hosts)) == "m3 m2"


def test_a_host_whose_manager_still_runs_the_old_version_is_not_done() -> None:
    swarm, hosts = state("m1", upgraded=["m1"])
    assert order(upgrade(swarm, {"m1": replace(hosts["m1"], manager=OLD.version)})) == "m1"


def test_a_pip_installation_of_the_same_version_is_adopted() -> None:
    swarm, hosts = state("m1", upgraded=["m1"])
    assert order(upgrade(swarm, {"m1": replace(hosts["m1"], packaged="")})) == "m1"


def test_another_build_of_the_same_release_is_rolled_out_and_back() -> None:
    before, after = (replace(NEW, directory=digest, version=f"{NEW.version}+{digest}") for digest in ("99", "11"))
    swarm, hosts = state("m1 w1 w2", upgraded=["m1", "w1", "w2"])
    swarm = replace(swarm, unfinished=after.version)
    switched = {"packaged": after.version, "current": after, "previous": before}
    hosts = {
        "m1": replace(hosts["m1"], **switched, running=frozenset({after.version})),
        "w1": replace(hosts["w1"], **switched, running=frozenset({before.version})),  # not restarted yet
        "w2": replace(hosts["w2"], packaged=before.version, current=before, running=frozenset({before.version})),
    }
    assert order(plan_upgrade(swarm, hosts, after.version, (), parallelism=1, force=False)) == "w1 w2"
    assert [(step.node.name, step.directory) for step in rollback(swarm, hosts).steps] == [("m1", "99"), ("w1", "99")]
    with pytest.raises(FailedPrecondition, match="is not finished"):
        plan_upgrade(swarm, hosts, f"{NEW.version}+22", (), parallelism=1, force=False)


def test_problems_prevent_an_upgrade_unless_it_is_forced() -> None:
    with pytest.raises(FailedPrecondition, match="or add --force\n  service web fails"):
        upgrade(*state(ALL), ["service web fails"])
    with pytest.raises(FailedPrecondition, match="node w1 does not answer"):
        upgrade(*state(ALL, down=["w1"]))
    assert upgrade(*state(ALL), ["service web fails"], force=True).steps


def test_a_manager_that_is_left_out_counts_against_the_quorum() -> None:
    swarm, hosts = state(ALL, upgraded=["m3"], down=["m3"])
    del hosts["m3"]
    with pytest.raises(FailedPrecondition, match="lose their quorum while m2 restarts; start m3 first"):
        upgrade(swarm, hosts)
    assert upgrade(swarm, hosts, force=True).notes[0].startswith("Left out: m3.")
    swarm, hosts = state("m1 m2 m3 m4 m5", upgraded=["m3"], down=["m3"])
    del hosts["m3"]
    assert order(upgrade(swarm, hosts)) == "m2 m4 m5 m1"


def test_a_single_manager_and_autolock_are_announced() -> None:
    swarm, hosts = state("m1 w1")
    single, locked = upgrade(replace(swarm, autolock=True), hosts).notes
    assert "a single manager" in single and "unlock key" in locked


def test_an_older_version_and_a_second_upgrade_are_refused() -> None:
    swarm, hosts = state("m1 w1", upgraded=["w1"])
    with pytest.raises(FailedPrecondition, match=r"26.902.0 is older than w1 \(26.1226.1\)"):
        plan_upgrade(replace(swarm, unfinished=""), hosts, "26.902.0", (), parallelism=1, force=True)
    with pytest.raises(FailedPrecondition, match=r"the upgrade to 26\.1226\.1 is not finished"):
        plan_upgrade(swarm, hosts, "27.101.0", (), parallelism=1, force=True)


def test_there_is_no_way_back_after_the_level_has_risen() -> None:
    swarm, hosts = state("m1", upgraded=["m1"], level=NEW.level)
    with pytest.raises(FailedPrecondition, match=f"has risen to {SUPPORTED}, and that version knows only {OLDEST}"):
        rollback(swarm, hosts)
    with pytest.raises(FailedPrecondition, match="no unfinished upgrade"):
        rollback(replace(swarm, unfinished=""), hosts)


def test_a_repeated_rollback_never_goes_forward() -> None:
    swarm, hosts = state("m1 w1")
    back = {name: replace(host, current=OLD, previous=NEW, packaged=NEW.version) for name, host in hosts.items()}
    back["w1"] = replace(back["w1"], daemon="")  # it was interrupted before swarmd started
    (step,) = rollback(replace(swarm, unfinished=NEW.version), back).steps
    assert (step.node.name, step.directory) == ("w1", OLD.directory)


def test_a_host_that_joined_with_the_new_version_stays_and_does_not_let_the_level_rise() -> None:
    swarm, hosts = state("m1 w1", upgraded=["m1", "w1"])
    plan = rollback(swarm, {**hosts, "m1": replace(hosts["m1"], previous=None)})
    assert order(plan) == "w1" and plan.holds_level and plan.notes == ["No earlier version to go back to: m1."]
    assert plan.failure.startswith("no manager has an earlier version")
    plan = rollback(swarm, {**hosts, "w1": replace(hosts["w1"], previous=None)})
    assert (order(plan), plan.holds_level, plan.failure) == ("m1", False, "")


def test_a_host_whose_earlier_version_does_not_start_fails_the_rollback_and_keeps_it_open() -> None:
    swarm, hosts = state("m1 w1 w2", upgraded=["m1", "w1", "w2"])
    plan = rollback(swarm, {**hosts, "w1": replace(hosts["w1"], previous=None, broken=OLD.directory)})
    assert (order(plan), plan.holds_level) == ("m1 w2", True)
    assert f"does not start on w1 ({OLD.directory})" in plan.failure


def test_finishing_needs_every_manager_and_every_worker_that_is_up() -> None:
    check_may_finish(state("m1 w1", upgraded=["m1"], down=["w1"])[0])
    with pytest.raises(FailedPrecondition, match=r"not every node runs 26\.1226\.1 yet: w1"):
        check_may_finish(state("m1 w1", upgraded=["m1"])[0])
    with pytest.raises(FailedPrecondition, match="start or remove m2"):
        check_may_finish(state("m1 m2", upgraded=["m1", "m2"], down=["m2"])[0])


def with_old_node(
    name: str, swarm: ListedSwarm, hosts: Mapping[str, InspectedHost]
) -> tuple[ListedSwarm, dict[str, InspectedHost]]:
    """That node has missed the previous release."""
    nodes = [replace(node, version="26.1.1", level=9) if node.name == name else node for node in swarm.nodes]
    return replace(swarm, nodes=nodes), {**hosts, name: InspectedHost(name, "26.1.1")}


@pytest.mark.parametrize("force", [False, True])
def test_a_rolling_upgrade_starts_at_the_previous_release(force: bool) -> None:
    with pytest.raises(
        FailedPrecondition, match=rf"swarm is at feature level {OLDEST - 1}\..*8acb78fb.*stop the daemons on all hosts"
    ):
        upgrade(*state(ALL, level=OLDEST - 1), force=force)
    for name, down in (("m2", []), ("m2", ["m2"]), ("w2", [])):
        with pytest.raises(FailedPrecondition, match=rf"below feature level {OLDEST}: {name} \(26.1.1\)\..*8acb78fb"):
            upgrade(*with_old_node(name, *state(ALL, down=down)), force=force)


def test_a_refused_worker_is_upgraded_after_a_finished_upgrade_and_starts_no_new_one() -> None:
    swarm, hosts = with_old_node("w2", *state(ALL, upgraded=ALL.split(), down=["w2"], level=NEW.level))
    plan = upgrade(replace(swarm, unfinished=""), hosts, ["service db waits for w2"])
    assert (order(plan), plan.holds_level) == ("w2", False)


def test_a_refused_worker_is_upgraded_with_the_other_hosts() -> None:
    plan = upgrade(*with_old_node("w2", *state(ALL, down=["w2"])))
    assert (order(plan), plan.holds_level) == ("m2 m3 m1 w2 w1 w3", True)


def test_a_worker_that_missed_the_previous_release_does_not_block_the_way_back() -> None:
    swarm, hosts = state("m1 w1", upgraded=["m1", "w1"])
    plan = rollback(swarm, {**hosts, "w1": replace(hosts["w1"], previous=Installed("/opt/older", "26.1.1", 9))})
    assert order(plan) == "m1" and "No earlier version to go back to: w1." in plan.notes
