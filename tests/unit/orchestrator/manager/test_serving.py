"""An update of routes returns when the proxies have it."""

import asyncio

from swarm.v1.routes_pb2 import Route

from orchestrator.core.store import Create
from orchestrator.manager.serving import until_served
from tests.support.managers.proxy_assignments import Swarm, certificate, routed


async def test_it_waits_for_the_certificate_and_then_for_the_proxies_but_not_forever() -> None:
    swarm, service, asked = await Swarm().start(), routed("shop", Route(domain="shop.test")), list[int]()

    async def until_applied(index: int) -> None:
        asked.append(index)

    assert (await swarm.commit(Create(service))).proxies == {"n1"}
    waiting = asyncio.create_task(until_served(swarm.world.store, until_applied, service.spec, timeout=600))
    await until_served(swarm.world.store, until_applied, service.spec, timeout=0.01)
    assert not asked and not waiting.done()

    diff = await swarm.commit(Create(certificate("c", "shop.test")))
    assert diff.nodes_that_must_acknowledge() == {"n1"}
    await waiting
    assert asked == [diff.index]
