"""What the one list of findings names, and what is no reason to wake anybody."""

from dataclasses import replace

import pytest
from google.protobuf.timestamp_pb2 import Timestamp
from swarm.basics.clock import timestamp
from swarm.rules.feature_levels import HEARTBEAT_LABEL, OLDEST, UPGRADE_LABEL
from swarm.v1 import types_pb2 as types
from swarm.v1.overview_pb2 import Finding

from orchestrator.core.store import Create, Snapshot
from orchestrator.core.store.decisions import Waiting
from orchestrator.core.store.history import EventHistory
from orchestrator.core.volumes.waits import (
    status_for_unreachable_slot_data,
    why_newest_files_are_unknown,
    why_waits_for_missing_files,
)
from orchestrator.features.findings import Observed, all_findings
from orchestrator.features.findings.cluster.nodes import count_recent_unexplained_node_failures
from orchestrator.features.findings.storage.volumes import volume_findings
from orchestrator.features.findings.workloads.memory import out_of_memory_findings
from orchestrator.features.findings.workloads.services import service_findings
from tests.support.snapshots.findings import DAY, NOW, kinds, managers, node, service, swarm, task, three


def test_three_managers_and_a_service_that_runs_are_well() -> None:
    found = all_findings(
        swarm(*three(), service(), task("t1", types.TASK_STATE_RUNNING, ran=9)), managers("m1", "m2", "m3"), NOW
    )
    assert found == []


def test_a_manager_whose_host_lives_may_wait_for_its_key() -> None:
    cluster = types.Cluster(id="c1", spec=types.ClusterSpec(autolock=True))
    observed = managers("m1", "m2", "m3", lost=["m3"])
    (found,) = all_findings(swarm(cluster, *three()), observed, NOW)
    assert found.severity == "critical" and found.advice.endswith("swarmctl swarm unlock")
    nodes = three()
    nodes[2].status.state = types.NODE_STATE_DOWN
    (found,) = all_findings(swarm(cluster, *nodes), observed, NOW)
    assert found.advice.startswith("start swarmd there") and found.since.ToSeconds() == NOW - DAY


def test_a_manager_that_stays_without_a_vote_is_a_problem_and_one_that_just_joins_is_not() -> None:
    snapshot, learner = swarm(*three()), managers("m1", "m2", "m3", learners=["m3"])
    assert kinds(all_findings(snapshot, learner, NOW))[0] == "warning m3 without-vote"
    fresh = three()
    fresh[2].meta.updated_at.CopyFrom(timestamp(NOW - 5))
    assert kinds(all_findings(swarm(*fresh), learner, NOW)) == ["note m3 without-vote", "note  few-managers"]
    assert kinds(all_findings(snapshot, managers("m1", "m2"), NOW))[0] == "warning m3 without-vote"  # it never joined


def test_a_single_manager_is_a_problem_only_after_a_recovery_that_left_others_behind() -> None:
    one = node("m1", manager=True)
    (found,) = all_findings(swarm(one), managers("m1"), NOW)
    assert found.note and "one host" in found.problem
    assert kinds(all_findings(swarm(one, node("w1")), managers("m1"), NOW)) == ["note  few-managers"]
    cluster = types.Cluster(id="c1", epoch=7)
    for name in ("m2", "m3"):
        cluster.revoked_nodes.add(node_id=name, epoch=7, at=timestamp(NOW - 60))
    (found,) = all_findings(swarm(cluster, one), managers("m1"), NOW)
    assert found.severity == "warning" and "since it was recovered" in found.problem


def test_a_full_disk_is_critical_and_says_since_when() -> None:
    full = node("w1")
    full.description.problems.add(kind="disk-full", problem="has a full disk", since=timestamp(NOW - 90))
    (found,) = all_findings(swarm(*three(), full), managers("m1", "m2", "m3"), NOW)
    assert (found.severity, found.kind, found.since.ToSeconds()) == ("critical", "disk-full", NOW - 90)
    assert found.problem == "has a full disk, so it gets no new tasks"


@pytest.mark.parametrize("kind", ["memory-ran-out", "no-memory-reserve"])
def test_a_host_that_ran_out_of_memory_or_keeps_no_reserve_is_a_note(kind: str) -> None:
    small = node("w1")
    small.description.problems.add(kind=kind, problem="ran out of memory")
    assert kinds(all_findings(swarm(*three(), small), managers("m1", "m2", "m3"), NOW)) == [f"note w1 {kind}"]


def test_a_node_that_comes_and_goes_is_unstable() -> None:
    history = EventHistory()

    def lose(seconds_ago: float, **attributes: str) -> None:
        lost = types.Event(type="node", action="update", id="w1", attributes={"state.new": "down", **attributes})
        at = Timestamp()
        at.FromSeconds(int(NOW - seconds_ago))
        history.add(1, at, [lost])

    for seconds_ago in (9000, 800, 400):
        lose(seconds_ago)
    lose(100, cause="shut_down")
    assert count_recent_unexplained_node_failures(history, NOW) == {"w1": 2}
    lose(10)
    observed = managers("m1", "m2", "m3")
    observed = Observed(observed.consensus, losses=count_recent_unexplained_node_failures(history, NOW))
    assert kinds(all_findings(swarm(*three(), node("w1")), observed, NOW)) == ["warning w1 unstable"]


def test_versions_that_differ_are_a_note() -> None:
    nodes = [*three(), *(node(f"w{n}", version="1.1") for n in range(4))]
    (found,) = all_findings(swarm(*nodes), managers("m1", "m2", "m3"), NOW)
    assert found.note and found.problem.endswith("1.0 on m1, m2, m3; 1.1 on 4 nodes")


def test_what_an_upgrade_has_left_is_a_note() -> None:
    spec = types.ClusterSpec(labels={UPGRADE_LABEL: "1.0", HEARTBEAT_LABEL: "0s"})
    cluster = types.Cluster(id="c", feature_level=OLDEST, spec=spec)
    running, unfinished = all_findings(swarm(*three(), cluster), managers("m1", "m2", "m3"), NOW)
    assert kinds([running, unfinished]) == ["note  upgrade-running", "note  upgrade-unfinished"]
    assert "upgrade to 1.0 is not finished" in unfinished.problem and "swarm upgrade --finish" in unfinished.advice


def test_a_network_without_free_addresses_is_reported_before_tasks_wait() -> None:
    network = types.Network(id="n1", spec=types.NetworkSpec(name="small"), subnet="10.1.0.0/29")
    held = [task(f"t{n}", types.TASK_STATE_RUNNING, ran=90) for n in range(5)]
    for number, each in enumerate(held):
        each.attachments.add(network_id="n1", address=f"10.1.0.{number + 2}/29")
    observed = managers("m1", "m2", "m3")
    assert kinds(all_findings(swarm(*three(), network, *held), observed, NOW)) == ["warning small crowded"]
    assert not all_findings(swarm(*three(), network, *held[:4]), observed, NOW)


def test_pools_without_room_for_another_network_are_reported() -> None:
    def reported(pool: str, used: int) -> list[str]:
        cluster = types.Cluster(id="c1", spec=types.ClusterSpec(address_pools=[pool], subnet_prefix_length=24))
        networks = (
            types.Network(id=f"n{n}", spec=types.NetworkSpec(name=f"n{n}"), subnet=f"10.1.{n}.0/24")
            for n in range(used)
        )
        return kinds(all_findings(swarm(cluster, *three(), *networks), managers("m1", "m2", "m3"), NOW))

    assert reported("10.1.0.0/20", 14) == []
    assert reported("10.1.0.0/20", 15) == ["warning  pools-exhausted"]
    assert reported("10.1.0.0/23", 2) == ["note  pools-exhausted"]


# ------------------------------------------------------------------------------------------------------ services


def of_service(made: types.Service, *tasks: types.Task) -> list[Finding]:
    return all_findings(swarm(*three(), made, *tasks), managers("m1", "m2", "m3"), NOW)


@pytest.mark.parametrize(
    ("image", "cause", "advice"),
    [
        ("registry:5000/db", types.TASK_CAUSE_IMAGE_DENIED, "swarmctl login registry:5000; if"),
        ("db", types.TASK_CAUSE_IMAGE_DENIED, "swarmctl login docker.io; if"),
        ("db:nwe", types.TASK_CAUSE_IMAGE_NOT_FOUND, "push the image, or correct its name: swarmctl service update"),
        ("db", types.TASK_CAUSE_UNSPECIFIED, "swarmctl service ps --no-trunc db"),
    ],
)
def test_the_advice_for_a_task_that_never_started_is_not_to_read_its_logs(image: str, cause: int, advice: str) -> None:
    failed = task("t1", types.TASK_STATE_REJECTED, error="it cannot start")
    failed.status.cause = cause
    failed.desired_state = types.TASK_STATE_RUNNING
    (found,) = of_service(service(image=image), failed)
    assert found.severity == "critical" and found.advice.startswith(advice)


def test_a_task_that_waits_for_a_directory_of_its_host_says_how_to_start_empty() -> None:
    waiting = task("t1", types.TASK_STATE_PREPARING, ended=1)
    waiting.status.message, waiting.status.cause = "the directory /pg is missing on m1", types.TASK_CAUSE_AWAITS_PATH
    (found,) = of_service(service(), waiting)
    assert (found.kind, found.severity) == ("waits-for-data", "critical")
    assert found.problem.endswith("/pg is missing on m1") and "mkdir -p" in found.advice


@pytest.mark.parametrize(("count", "age", "severities"), [(3, 60, ["warning"]), (2, 60, ["note"]), (3, 4000, [])])
def test_only_repeated_kills_for_memory_are_a_problem(count: int, age: int, severities: list[str]) -> None:
    running = task("t1", types.TASK_STATE_RUNNING)
    running.status.memory_kills.CopyFrom(types.MemoryKills(count=count, last_at=timestamp(NOW - age)))
    found = out_of_memory_findings(swarm(*three(), service(), running), NOW)
    assert [each.severity for each in found] == severities


def test_a_task_that_never_gets_ready_is_no_longer_just_starting() -> None:
    pulling = task("t1", types.TASK_STATE_PREPARING, ended=30)
    pulling.status.message = "pulling image"
    assert kinds(of_service(service(), pulling)) == ["note db starting"]
    pulling.status.recorded_at.CopyFrom(timestamp(NOW - 1000))
    (found,) = of_service(service(), pulling)
    assert found.kind == "stalled" and found.problem.endswith("db.1: still pulling image")


def test_an_update_that_finds_no_node_is_a_problem_although_the_old_task_runs() -> None:
    updated = service()
    updated.update_status.state = types.UPDATE_STATE_UPDATING
    old, new = task("t1", types.TASK_STATE_RUNNING, ran=500), task("t2", types.TASK_STATE_PENDING, on="")
    new.status.message = "no suitable node: 3 nodes use the host port already"
    (found,) = of_service(updated, old, new)
    assert found.severity == "warning"
    assert found.problem == f"cannot continue its update (1 of 1 running): db.1: {new.status.message}"


def test_tasks_that_run_for_a_while_and_fail_again_are_named_although_one_runs() -> None:
    failed = [
        task(f"t{n}", types.TASK_STATE_FAILED, ran=n * 600 + 500, ended=n * 600, error="out of memory")
        for n in range(1, 4)
    ]
    running = task("t9", types.TASK_STATE_RUNNING, ran=500)
    assert kinds(of_service(service(), *failed, running)) == ["warning db restarting"]
    assert not of_service(service(), *failed[:2], running)


def test_hosts_that_restart_are_no_fault_of_a_service() -> None:
    """After a restart of three hosts, each service was reported for an hour."""
    lost = [task(f"t{n}", types.TASK_STATE_FAILED, ran=n * 600 + 500, ended=n * 600) for n in range(1, 4)]
    for each in lost:
        each.status.cause = types.TASK_CAUSE_HOST_RESTARTED
    assert not of_service(service(), *lost, task("t9", types.TASK_STATE_RUNNING, ran=500))


def pending(reason: Waiting) -> types.Task:
    made = task("t1", types.TASK_STATE_PENDING, on="")
    made.status.MergeFrom(types.TaskStatus(message=reason.message, cause=reason.cause, remedy=reason.remedy))
    return made


def test_a_database_that_waits_for_its_data_is_critical_and_the_way_out_is_named() -> None:
    db = service(volume="rows")

    def waiting_for_m2() -> Finding:
        lost = three()[1]
        lost.status.state = types.NODE_STATE_DOWN
        snapshot = Snapshot().with_changes([Create(lost), Create(db)])
        data = types.SlotData(name="rows", node_id=lost.id)
        snapshot = snapshot.with_changes(
            [Create(pending(status_for_unreachable_slot_data(snapshot, data, "is not ready")))]
        )
        (found,) = service_findings(snapshot, NOW)
        return found

    found = waiting_for_m2()
    assert (found.severity, found.kind) == ("critical", "waits-for-data")
    assert found.problem == "waits for its data (0 of 1 running): its volume rows is on m2, which is not ready"
    assert found.advice.endswith("rows < ARCHIVE, or without a backup: swarmctl volume promote --empty rows")
    db.spec.task.placement.constraints[:] = ["node.role==worker", "node.hostname == m2"]
    assert "--constraint-rm 'node.hostname == m2' db && swarmctl volume promote --empty rows" in waiting_for_m2().advice


def test_a_conflict_of_a_volume_is_described_once() -> None:
    rows, nodes = types.Volume(id="v", spec=types.VolumeSpec(name="rows")), list(three())
    rows.spec.copies.count = 1
    for each in nodes[:2]:
        each.description.used_volumes.add(name="rows", used_at=timestamp(NOW - 60))
    db = service(volume="rows")
    waiting = pending(why_newest_files_are_unknown(Snapshot().with_changes(list(map(Create, [*nodes, rows]))), [rows]))
    snapshot = Snapshot().with_changes(list(map(Create, [*nodes, rows, db, waiting])))
    of_db, of_rows = *service_findings(snapshot, NOW), *volume_findings(snapshot, NOW)
    assert of_rows.kind == "contents-conflict" and "swarmctl volume promote" in of_rows.advice
    assert (of_db.severity, of_db.kind, of_db.advice) == ("critical", "waits-for-data", "")
    assert of_db.problem == "waits for its data (0 of 1 running): see the conflict of volume rows"


def test_the_node_is_not_asked_back_if_only_its_files_are_missing() -> None:
    waiting, db, primary = task("t1", types.TASK_STATE_PENDING, on=""), service(volume="rows"), node("m2")
    primary.description.missing_volumes.append("rows")
    (found,) = of_service(db, pending(why_waits_for_missing_files(swarm(), waiting, db.spec.task, primary)))
    assert found.problem == "waits for its data (0 of 1 running): its volume rows is missing on m2"
    assert found.advice.startswith("bring the files back. Or ")


def test_other_contents_of_a_volume_are_named_also_if_the_service_never_used_them() -> None:
    nodes = list(three())
    for each in nodes:
        each.description.used_volumes.add(name="rows", used_at=timestamp(NOW - DAY), empty=each.id == "m1")
    state = swarm(*nodes, service(volume="rows"), task("t1", types.TASK_STATE_RUNNING, on="m3", ran=500))
    (found,) = all_findings(state, managers("m1", "m2", "m3"), NOW)
    assert found.severity == "note"
    assert found.problem.startswith("is in use on m3; other contents are on m2 (may have writes of its own, last used")
    assert "volume rm" not in found.advice


def test_old_contents_that_were_given_up_are_no_problem() -> None:
    before = task("t1", types.TASK_STATE_SHUTDOWN, on="m2", ran=5000, ended=600)
    objects = service(volume="rows"), before, task("t2", types.TASK_STATE_RUNNING, on="m3", ran=500)
    nodes = list(three())
    assert not all_findings(swarm(*nodes, *objects), managers("m1", "m2", "m3"), NOW)
    nodes[1].description.used_volumes.add(name="rows")
    (found,) = all_findings(swarm(*nodes, *objects), managers("m1", "m2", "m3"), NOW)
    assert found.note and "swarmctl volume backup --node m2 rows" in found.advice


@pytest.mark.parametrize(
    ("cause", "kinds"), [(types.UPDATE_CAUSE_FAILURE, ["rolled-back"]), (types.UPDATE_CAUSE_REQUEST, [])]
)
def test_only_an_automatic_rollback_is_a_finding(cause: int, kinds: list[str]) -> None:
    db = service()
    db.update_status.state = types.UPDATE_STATE_ROLLBACK_COMPLETED
    db.update_status.cause = cause
    db.update_status.completed_at.CopyFrom(timestamp(NOW - 60))
    assert [found.kind for found in of_service(db, task("t1", types.TASK_STATE_RUNNING, ran=60))] == kinds


@pytest.mark.parametrize("count", [1, 2, 4])
def test_promotion_is_advised_only_if_a_worker_can_be_promoted(count: int) -> None:
    names = [f"m{number}" for number in range(count)]
    down, hidden = node("down"), node("hidden")
    down.status.state, hidden.behind_nat = types.NODE_STATE_DOWN, True

    def advice(*workers: types.Node) -> str:
        found = all_findings(swarm(*(node(name, manager=True) for name in names), *workers), managers(*names), NOW)
        return next(each.advice for each in found if each.kind == "few-managers")

    assert "promote" not in advice()
    assert "join-token manager" in advice(down, hidden)
    assert advice(node("w1")).endswith("swarmctl node promote NODE")
    assert ("join-token manager" in advice(node("w1"))) == (count == 1)


def test_a_new_service_cannot_wait_for_another_one_forever() -> None:
    waiting = service()
    waiting.waiting = True
    assert kinds(list(service_findings(swarm(waiting), NOW + 60))) == ["note db starting"]
    assert kinds(list(service_findings(swarm(waiting), NOW + 3600))) == ["critical db down"]


def test_a_stopped_service_is_a_note() -> None:
    stopped = service()
    stopped.stopped = True
    (found,) = service_findings(swarm(stopped), NOW)
    assert (found.note, found.problem, found.advice) == (True, "is stopped", "swarmctl service start db")
    stopped.restore_stop.until.CopyFrom(timestamp(NOW + 30))
    (found,) = service_findings(swarm(stopped), NOW)
    assert "restore" in found.problem and not found.note and "service start" not in found.advice


@pytest.mark.parametrize(
    ("last", "expected"),
    [(types.TASK_STATE_SHUTDOWN, "critical db down"), (types.TASK_STATE_COMPLETE, "note db starting")],
)
def test_a_service_that_ran_is_down_unless_it_pauses_between_runs(
    last: types.TaskState.ValueType, expected: str
) -> None:
    snapshot = swarm(service(), task("t1", last, ran=90, ended=20), task("t2", types.TASK_STATE_PREPARING, ended=20))
    assert kinds(list(service_findings(snapshot, NOW))) == [expected]


def test_without_a_leader_a_nodes_last_start_is_not_the_time_of_its_loss() -> None:
    consensus = replace(managers("m1", "m2", "m3", lost=["m2", "m3"]).consensus, leader_id="")
    assert not any(each.HasField("since") for each in all_findings(swarm(*three()), Observed(consensus), NOW))
