"""What `swarmctl status` and `swarmctl service explain` say about a swarm."""

import pytest_asyncio
from swarm.basics.clock import timestamp
from swarm.v1 import types_pb2 as types
from swarm.v1.overview_pb2 import ExplainServiceRequest, ExplainServiceResponse, GetStatusRequest

from orchestrator.core.consensus import ConsensusStatus, Member, MemberStatus
from orchestrator.core.store import Change, Create, SetTaskStatus, Update, copy_of
from orchestrator.features.findings import Observed, all_findings
from tests.support.managers.api import CONTEXT, Api
from tests.support.managers.api_objects import GIB, service, task, worker


@pytest_asyncio.fixture
async def api() -> Api:
    """One manager that is ready."""
    made = await Api().start()
    node = copy_of(made.snapshot.nodes["m1"])
    node.status.CopyFrom(types.NodeStatus(state=types.NODE_STATE_READY))
    await made.transactions.commit([Update(node)])
    return made


async def reported(api: Api) -> list[str]:
    """Problems begin with `!`, notes with `-`. Leaves out that this swarm has a single manager."""
    answer = await api.overview.GetStatus(GetStatusRequest(), CONTEXT)
    return [
        f"{'-' if each.note else '!'} {each.type} {each.name} {each.problem}"
        for each in answer.findings
        if each.kind != "few-managers"
    ]


async def test_a_healthy_swarm_has_no_findings(api: Api) -> None:
    _, changes = service(api, replicas=1)
    await api.transactions.commit([*changes, Create(task(1, types.TASK_STATE_RUNNING))])
    assert await reported(api) == []
    answer = await api.overview.GetStatus(GetStatusRequest(), CONTEXT)
    assert (answer.leader, answer.nodes, answer.services, answer.running_tasks) == ("host1", 1, 1, 1)


async def test_nodes_that_are_down_are_problems_and_drained_ones_are_not(api: Api) -> None:
    down, left = worker("w1", 2), worker("w2", 3)
    down.status.state, down.status.message = types.NODE_STATE_DOWN, "no heartbeat for 3 s"
    left.status.state, left.status.cause = types.NODE_STATE_DOWN, types.NODE_CAUSE_LEFT
    drained = worker("w3", 4, availability=types.AVAILABILITY_DRAIN)
    await api.transactions.commit([Create(down), Create(left), Create(drained)])
    assert await reported(api) == [
        "! node w1 is down: no heartbeat for 3 s",
        "- node w2 left the swarm",
        "- node w3 is drained and gets no tasks",
    ]


async def test_a_lost_manager_says_whether_the_quorum_is_at_risk(api: Api) -> None:
    def lost(count: int, of: int) -> list[str]:
        members = [MemberStatus(Member(f"m{n}", ""), n > count, n == of, 1) for n in range(1, of + 1)]
        found = all_findings(api.snapshot, Observed(ConsensusStatus("leader", 1, f"m{of}", 1, 1, tuple(members))), 0.0)
        return [each.problem for each in found if each.kind == "unreachable"]

    assert lost(0, of=3) == []
    (problem,) = lost(1, of=3)
    assert problem.startswith("is not reachable: 2 of 3 managers are left") and "if another manager fails" in problem
    (problem,) = lost(1, of=5)
    assert "if another manager fails" not in problem
    assert all(problem.endswith("until another one is back, the swarm cannot be changed") for problem in lost(2, of=3))


async def test_services_say_why_tasks_are_missing(api: Api) -> None:
    _, starting = service(api, "a")
    _, lacking = service(api, "b")
    _, crashing = service(api, "c", replicas=1)
    paused, pausing = service(api, "d", replicas=0)
    paused.update_status.state, paused.update_status.message = types.UPDATE_STATE_PAUSED, "update paused: 1 failed"
    pending = task(2, types.TASK_STATE_PENDING, "", "b")
    pending.status.message = "no suitable node: 1 node is drained"
    failed, again = task(1, types.TASK_STATE_FAILED, name="c"), task(1, types.TASK_STATE_RUNNING, name="c")
    failed.status.error, again.id, again.consecutive_failures = "exit code 3: no such table", "c-again", 4
    again.status.running_since.CopyFrom(timestamp(api.clock.wall() - 2))
    tasks = [task(1, types.TASK_STATE_PREPARING, name="a"), task(1, types.TASK_STATE_RUNNING, name="b"), pending]
    await api.transactions.commit([*starting, *lacking, *crashing, *pausing])
    await api.transactions.commit([Create(each) for each in (*tasks, failed)])
    await api.transactions.commit([Create(again)])
    assert await reported(api) == [
        "! service c keeps failing (1 of 1 running after a restart): exit code 3: no such table",
        "! service b lacks tasks (1 of 2 running): no suitable node: 1 node is drained",
        "! service d has stopped changing: update paused: 1 failed",
        "- service a is starting (0 of 2 running)",
    ]
    ended = copy_of(api.snapshot.tasks["c-again"])  # and is restarted in a moment
    ended.status.state, ended.status.error = types.TASK_STATE_FAILED, "exit code 4"
    ended.status.at.CopyFrom(timestamp(api.clock.wall()))
    before = api.snapshot.with_changes([Update(ended)])
    found = all_findings(before, Observed(api.log.status()), api.clock.wall())
    assert "keeps failing (0 of 1 running): exit code 4" in [each.problem for each in found]
    api.clock.advance(120)
    assert not any("service c" in each for each in await reported(api))


async def test_a_service_whose_tasks_completed_is_healthy(api: Api) -> None:
    made, changes = service(api, replicas=2)
    made.spec.task.restart.condition = types.RESTART_CONDITION_ON_FAILURE
    await api.transactions.commit([*changes, *(Create(task(slot, types.TASK_STATE_COMPLETE)) for slot in (1, 2))])
    assert await reported(api) == []


async def test_a_job_is_a_problem_only_if_it_failed(api: Api) -> None:
    made, changes = service(api)
    made.spec.mode.replicated_job.total_completions = 5
    await api.transactions.commit(changes)
    assert await reported(api) == []  # its time has not come

    async def runs(run: types.JobRun, *changes: Change) -> None:
        job = copy_of(api.snapshot.services[made.id])
        del job.runs[:]
        job.runs.append(run)
        await api.transactions.commit([Update(job), *changes])

    first = task(1, types.TASK_STATE_RUNNING)
    first.run = 1
    await runs(types.JobRun(number=1), Create(first))
    assert await reported(api) == []  # it runs one task at a time
    failed = types.TaskStatus(state=types.TASK_STATE_FAILED, error="exit code 2")
    ended_at = timestamp(api.clock.wall())
    await runs(types.JobRun(number=1, ended_at=ended_at, failed=True), SetTaskStatus(first.id, failed))
    assert await reported(api) == ["! service web failed in its last run: exit code 2"]


async def test_a_certificate_that_expires_soon_is_a_problem_until_there_is_a_newer_one(api: Api) -> None:
    async def issue(serial: str, days: float) -> None:
        cluster = copy_of(api.snapshot.cluster)
        expires = timestamp(api.clock.wall() + days * 86400)
        cluster.certificates.append(
            types.IssuedCertificate(serial=serial, name="ann", role="admin", expires_at=expires)
        )
        await api.transactions.commit([Update(cluster)])

    await issue("1", 3)
    assert await reported(api) == ["! certificate ann (admin) expires in 3 days"]
    await issue("2", 90)
    assert await reported(api) == []


async def explained(api: Api) -> ExplainServiceResponse:
    return await api.overview.ExplainService(ExplainServiceRequest(reference="web"), CONTEXT)


async def test_each_node_says_why_it_gets_no_other_task(api: Api) -> None:
    made, (_, revision) = service(api, replicas=3)
    assert isinstance(revision, Create) and isinstance(revision.object, types.ServiceRevision)
    spec = revision.object.spec.task
    spec.placement.constraints.append("node.role == worker")
    spec.placement.max_replicas_per_node = 1
    spec.reservations.memory_bytes = GIB
    small = worker("w1", 2)
    small.description.resources.memory_bytes = GIB // 2
    nodes = [small, worker("w2", 3), worker("w3", 4), worker("w4", 5, availability=types.AVAILABILITY_DRAIN)]
    waiting = task(2, types.TASK_STATE_PENDING, "")
    waiting.status.message = "no suitable node: …"
    tasks = [task(1, types.TASK_STATE_RUNNING, "id-w2"), waiting]
    await api.transactions.commit([*map(Create, nodes), Create(made), revision, *map(Create, tasks)])
    answer = await explained(api)
    assert {node.node_name: (node.tasks, node.refusal or node.next) for node in answer.nodes} == {
        "host1": (0, "does not meet the constraint (node.role == worker)"),
        "w1": (0, "has too little memory (1 GiB wanted, 512 MiB free)"),
        "w2": (1, "has too little memory (1 GiB wanted, 0 B free)"),
        "w3": (0, True),
        "w4": (0, "is drained"),
    }
    assert [(each.task_name, each.reason) for each in answer.waiting] == [("web.2", "no suitable node: …")]


async def test_a_global_service_has_one_task_on_each_node(api: Api) -> None:
    made, (_, revision) = service(api)
    made.spec.mode.CopyFrom(types.ServiceMode(**{"global": types.GlobalMode()}))
    running = task(0, types.TASK_STATE_RUNNING, "id-w1")
    await api.transactions.commit([Create(worker("w1", 2)), Create(made), revision, Create(running)])
    nodes = (await explained(api)).nodes
    assert [(node.node_name, node.refusal, node.next) for node in nodes] == [
        ("host1", "", False),
        ("w1", "has its task", False),
    ]


async def test_published_ports_that_a_program_of_the_host_uses_are_a_problem(api: Api) -> None:
    node = worker("w1", 2)
    node.description.port_conflicts.add(port=8080, program="python3 (pid 812)")
    await api.transactions.commit([Create(node)])
    assert await reported(api) == ["! node w1 does not forward the published port 8080: python3 (pid 812) uses it"]
