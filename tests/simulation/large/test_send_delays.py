"""Which messages wait while a large deployment continues, on a virtual clock."""

import asyncio

from swarm.basics.ids import id_source
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.rpc.call_priority import CallPriority
from swarm.v1 import dispatcher_pb2 as dispatcher
from swarm.v1 import types_pb2 as types

from orchestrator.core.consensus import Leadership
from orchestrator.core.dispatcher.dispatcher import Dispatcher
from orchestrator.core.dispatcher.sessions.send_queue import MAX_PAUSE
from orchestrator.core.store import Create, SetTaskStatus
from tests.support.managers.dispatcher_worlds import BACK, World, task
from tests.support.supervision import StrictSupervisor
from tests.support.virtual_time import VirtualLoop

NODES = 250


def new_task(task_id, node_id, *networks, **options):
    created = task(task_id, node_id, *networks, state=types.TASK_STATE_ASSIGNED, **options)
    created.opens_slot = True
    return created


async def receivers_during_a_deployment():
    """The nodes among the last three that get a message while the deployment continues."""
    loop, world = asyncio.get_running_loop(), World()
    await world.initialize(NODES)
    await world.commit(*(Create(new_task(f"db{n}", "n249", BACK, address=n)) for n in (5, 6)))
    hub = Dispatcher(
        world.store,
        node_id="m1",
        leadership=lambda: Leadership(1, "m1", True, True),
        make_leader_link=lambda *_: None,
        election_timeout=lambda: 1.0,
        is_current=lambda: True,
        check_leader=lambda: None,
        call_priority=CallPriority(),
        clock=loop,
        ids=id_source(),
    )
    running, outboxes = asyncio.create_task(StrictSupervisor().run(hub.loops())), {}
    await asyncio.sleep(1)
    for number in range(1, NODES + 1):
        outboxes[f"n{number}"] = outbox = hub.begin_session(f"n{number}", dispatcher.SessionHello()).outbox
        await outbox.next_messages()
    last = {name: asyncio.create_task(outboxes[name].next_messages()) for name in ("n248", "n249", "n250")}

    async def deploy(part, nodes):
        await world.commit(*(Create(new_task(f"{part}-{name}", name)) for name in nodes))
        await asyncio.sleep(MAX_PAUSE / 2)

    await deploy("a", outboxes.keys() - last.keys())
    await world.commit(
        Create(task("replacement", "n250")), SetTaskStatus("db5", types.TaskStatus(state=types.TASK_STATE_RUNNING))
    )
    await deploy("b", outboxes)
    await deploy("c", outboxes)
    receivers = {name for name, waiting in last.items() if waiting.done()}
    await asyncio.wait_for(last["n248"], 1)  # the deployment is complete
    await cancel_and_wait(running)
    return receivers


def test_replacements_and_new_endpoints_do_not_wait_behind_new_tasks():
    with asyncio.Runner(loop_factory=VirtualLoop) as runner:
        assert runner.run(receivers_during_a_deployment()) == {"n249", "n250"}
