"""The Prometheus metrics of a manager."""

import time

from swarm.basics.clock import timestamp
from swarm.monitoring import table
from swarm.v1 import types_pb2 as types
from swarm.v1.overview_pb2 import Finding

from orchestrator.core.store import Change, Create, Remove, SetTaskStatus, Update, copy_of, kinds
from orchestrator.prometheus.counters import TaskCounters
from orchestrator.prometheus.metrics import manager_page
from tests.support.managers.dispatcher_worlds import BACK, World, node, service, task
from tests.support.metrics import check_format, samples
from tests.support.monitoring.clusters import cluster


def page(world: World, counters: TaskCounters | None = None) -> bytes:
    return manager_page(world.store.snapshot(), world.log, 2, counters or TaskCounters())


async def test_counts_of_services_tasks_and_nodes() -> None:
    world = await cluster(2)
    web = service("web", BACK)
    web.spec.mode.replicated.replicas = 3
    web.spec.labels["com.docker.stack.namespace"] = 'the "shop"'
    web.update_status.state = types.UPDATE_STATE_ROLLBACK_PAUSED
    unhealthy = task("t2", "n2", BACK, address=6)
    unhealthy.status.health = types.HEALTH_STATE_UNHEALTHY
    await world.commit(
        Create(web),
        Create(task("t1", "n1", BACK)),
        Create(unhealthy),
        Create(task("t3", "n2", BACK, address=7, state=types.TASK_STATE_FAILED)),
    )
    found = samples(page(world))
    of_web = r'service="web",stack="the \"shop\""'
    expected = {
        'swarm_objects{kind="service"}': 1,
        f"swarm_service_tasks_desired{{{of_web}}}": 3,
        f"swarm_service_tasks_running{{{of_web}}}": 2,
        f"swarm_service_tasks_healthy{{{of_web}}}": 1,
        f'swarm_service_update_state{{{of_web},state="rollback-paused"}}': 1,
        'swarm_tasks{state="running"}': 2,
        'swarm_tasks{state="failed"}': 1,
        'swarm_nodes{role="worker",state="ready"}': 2,
        'swarm_nodes{role="worker",state="down"}': 0,
        'swarm_node_ready{availability="active",node="host1"}': 1,
        "swarm_raft_is_leader": 1,
        'swarm_raft_member_reachable{node="m1"}': 1,
        "swarm_dispatcher_sessions": 2,
    }
    assert {name: found[name] for name in expected} == expected
    assert found["swarm_ca_expiry_timestamp_seconds"] > time.time()
    assert found["process_resident_memory_bytes"] > 1e6
    assert abs(found["process_start_time_seconds"] - time.time()) < 86400


async def test_what_ended_as_planned_lacks_nothing() -> None:
    """Otherwise alerts would fire for ever."""
    world = await cluster(1)
    once = service("once", BACK)
    once.spec.mode.replicated.replicas = 1
    once.spec.task.restart.condition = types.RESTART_CONDITION_ON_FAILURE
    left = node(2)
    left.status.state, left.status.cause = types.NODE_STATE_DOWN, types.NODE_CAUSE_LEFT
    done = task("t1", "n1", BACK, state=types.TASK_STATE_COMPLETE)
    done.service_id, done.slot = "once", 1
    job = service("job", BACK)
    job.spec.mode.replicated_job.total_completions = 1
    for number, failed in enumerate((True, False), 1):
        job.runs.add(number=number, failed=failed, ended_at=timestamp(1.0))
    job.runs.add(number=3)
    await world.commit(Create(once), Create(left), Create(done), Create(job))
    found = samples(page(world))
    assert found['swarm_service_job_failed{service="job",stack=""}'] == 0
    assert found['swarm_service_tasks_desired{service="once",stack=""}'] == 0
    assert [name for name in found if name.startswith("swarm_node_ready")] == [
        'swarm_node_ready{availability="active",node="host1"}'
    ]


async def test_only_the_leader_serves_what_all_managers_know() -> None:
    world = await cluster(1)
    await world.commit(Create(service("web", BACK)))
    world.log.lose_leadership()
    found = samples(page(world))
    assert not [name for name in found if name.startswith(("swarm_service", "swarm_node", "swarm_task"))]
    assert found["swarm_raft_is_leader"] == 0


async def test_a_service_and_its_predecessor_of_the_same_name_are_one_line() -> None:
    """Prometheus refuses a page with a sample that is there twice."""
    world = await cluster(1)
    new = service("new", BACK)
    new.spec.name = "web"
    new.spec.mode.replicated.replicas = 3
    await world.commit(Create(service("web", BACK, removing=True)), Create(new), Create(task("t1", "n1", BACK)))
    found = samples(page(world))
    assert found['swarm_service_tasks_desired{service="web",stack=""}'] == 3
    assert found['swarm_service_tasks_running{service="web",stack=""}'] == 1


async def test_what_happens_to_tasks_is_counted_once() -> None:
    world = await cluster(1)
    counters, term = TaskCounters(), world.log.leadership().term
    await world.commit(Create(service("web", BACK)))
    _, watch = world.store.watch()

    async def step(*changes: Change) -> None:
        world.clock.advance(0.2)
        await world.commit(*changes)
        events = watch.take()
        assert events is not None and events.changes is not None
        counters.observe(events.changes, term)

    await step(Create(task("t1", "n1", state=types.TASK_STATE_ASSIGNED)))
    for state in (types.TASK_STATE_PREPARING, types.TASK_STATE_RUNNING):
        await step(SetTaskStatus("t1", types.TaskStatus(state=state)))
        await step(SetTaskStatus("t1", types.TaskStatus(state=state, message="still")))
    await step(SetTaskStatus("t1", types.TaskStatus(state=types.TASK_STATE_FAILED)))
    await step(Create(task("t2", "n1", state=types.TASK_STATE_REJECTED)))

    found = samples(page(world, counters))
    assert found['swarm_task_scheduling_seconds_count{step="assigned"}'] == 1
    assert found['swarm_task_scheduling_seconds_count{step="running"}'] == 1
    assert round(found['swarm_task_scheduling_seconds_sum{step="running"}'], 3) == 0.6
    assert round(found['swarm_task_state_seconds_sum{state="preparing"}'], 3) == 0.4
    ended = 'swarm_service_tasks_ended_total{service="web",stack="",state="'
    assert [found[f'{ended}{state}",term="{term}"}}'] for state in ("complete", "failed", "rejected")] == [0, 1, 1]
    await step(Remove(kinds.SERVICE, "web"))
    assert not counters.ended_in(term)
    await step(Create(service("web", BACK)), Create(task("t3", "n1", state=types.TASK_STATE_FAILED)))
    assert counters.ended_in(term) and not counters.ended_in(term + 1)


async def test_tasks_that_the_log_repeats_are_not_counted_again() -> None:
    """Each restart of a manager added the tasks of its journal to the histogram, all with the time until they ran: the graph of
    how fast tasks are assigned showed a burst of slow ones that never was."""
    world = await cluster(1)
    _, watch = world.store.watch()
    await world.commit(Create(task("t1", "n1", state=types.TASK_STATE_ASSIGNED)))
    await world.commit(Create(task("t3", "n1", state=types.TASK_STATE_FAILED)))
    world.clock.advance(10)
    started = world.clock.wall()
    await world.commit(SetTaskStatus("t1", types.TaskStatus(state=types.TASK_STATE_RUNNING)))
    await world.commit(Create(task("t2", "n1", state=types.TASK_STATE_ASSIGNED)))
    events = watch.take()
    assert events is not None and events.changes is not None
    counters, term = TaskCounters(since=started), 1
    counters.observe(events.changes, term)
    assert [counters.steps[step].buckets()[-1][1] for step in ("assigned", "running")] == [1, 0]
    assert not counters.ended_in(term)


async def test_the_newest_certificate_of_a_name_counts() -> None:
    world = await cluster(1)
    changed = copy_of(world.store.snapshot().cluster)  # type: ignore[type-var]
    assert changed is not None
    for expires_at, revoked in ((100.0, False), (200.0, False), (300.0, True)):
        issued = changed.certificates.add(name="registry", role="server", expires_at=timestamp(expires_at))
        if revoked:
            issued.revoked_at.CopyFrom(timestamp(50.0))
    await world.commit(Update(changed))
    name = 'swarm_issued_certificate_expiry_timestamp_seconds{name="registry",role="server"}'
    assert samples(page(world))[name] == 200


async def test_prometheus_accepts_the_page() -> None:
    world = await cluster(1)
    await world.commit(Create(service("web", BACK)), Create(task("t1", "n1", BACK)))
    check_format(page(world))


def test_every_metric_is_declared_once() -> None:
    names = [metric.name for section in table.SECTIONS for metric in section.metrics]
    assert len(names) == len(set(names))


async def test_what_a_container_printed_is_only_on_a_page_with_reasons() -> None:
    world = await cluster(1)
    found = Finding(type="service", name="web", kind="crashing", problem="exit code 1: cannot log in with hunter2")
    parts = world.store.snapshot(), world.log, 1, TaskCounters(), [found]
    assert b"hunter2" in manager_page(*parts, with_reasons=True)
    assert b'finding="crashing"' in manager_page(*parts) and b"hunter2" not in manager_page(*parts)


async def test_the_time_of_reading_back_is_that_of_the_repository_in_use() -> None:
    world = await cluster(1)
    volume = types.Volume(id="v", spec={"name": "data", "backups": {"target": "/new/"}}, backup={"stored_in": "/new/"})
    volume.backup.read_backs.add(target="/old", intact_at=timestamp(100))
    volume.backup.read_backs.add(target="/new", intact_at=timestamp(200))
    await world.commit(Create(volume))
    assert samples(page(world))['swarm_volume_backup_read_timestamp_seconds{volume="data"}'] == 200


async def test_each_copy_has_the_result_of_its_comparisons() -> None:
    world = await cluster(1)
    volume = types.Volume(id="v", spec={"name": "data"}, home={"node_id": "gone", "generation": 1})
    for number, comparison in ((8, {}), (9, {"finished_at": timestamp(200), "differing": 3})):
        node = types.Node(id=f"c{number}", number=number, spec={"name": f"c{number}"})
        node.description.volumes.add(name="data", generation=1, contents_at=timestamp(300), comparison=comparison)
        volume.copies.add(node_id=node.id)
        await world.commit(Create(node))
    await world.commit(Create(volume))
    found = samples(page(world))
    for metric, values in (("compared_timestamp_seconds", [0, 200]), ("differing_files", [0, 3])):
        assert [found[f'swarm_volume_copy_{metric}{{node="{each}",volume="data"}}'] for each in ("c8", "c9")] == values
