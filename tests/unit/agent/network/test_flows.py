"""What waits for the clean-up of flows, and what does not."""

import asyncio
import errno

import pytest

from agent.network.container import calls
from agent.network.container.rules import BridgeMacs, balancing, task_tables
from agent.network.dns.records import network_records
from agent.network.flows import FlowCleaner
from agent.network.kernel import conntrack
from agent.network.view import NetworkView
from tests.support.agents.network_views import BACKEND, endpoint, overlay, service, view
from tests.support.simulations.network.kernel import installed
from tests.support.simulations.network.node import Node, address

pytestmark = pytest.mark.virtual_time

SETTLED = 5  # seconds


def serving(*, web: tuple[int, ...], db: tuple[int, ...] = ()) -> NetworkView:
    services = service(BACKEND, "web", address(BACKEND, 100)), service(BACKEND, "db", address(BACKEND, 101))
    tasks = [
        endpoint(BACKEND, f"{name}{number}", "n2", address(BACKEND, number), service_id=name)
        for name, numbers in (("web", web), ("db", db))
        for number in numbers
    ]
    return view(overlay(BACKEND, *services, *tasks))


class Host(Node):
    """Its clean-ups wait until `may_clean` is set."""

    def __init__(self, directory, patch) -> None:
        super().__init__(0, directory, patch)
        self.may_clean = asyncio.Event()
        self.searches: list[set[str]] = []
        clean = FlowCleaner._clean

        async def slow(*arguments) -> None:
            await self.may_clean.wait()
            await clean(*arguments)

        patch.setattr(FlowCleaner, "_clean", slow)
        patch.setattr(conntrack, "flush", lambda gone: self.searches.append({one.address for one in gone}))

    async def __aenter__(self) -> None:
        await self.start()
        await self.apply(serving(web=(2, 3, 4, 5)))
        await self.attach("t10", BACKEND)

    async def __aexit__(self, *_) -> None:
        await self.stop()

    def follows(self, seen: NetworkView) -> bool:
        """Whether the names and the container's rules are those of this view."""
        containers = self.plane._containers
        tables = installed(*task_tables(containers.wirings()["t10"], balancing(seen), BridgeMacs()(seen)))
        has_rules = self.kernel.tables[containers.namespace("t10")] == tables
        return has_rules and self.kernel.resolver.networks == network_records(seen)

    def acknowledgement(self) -> asyncio.Event:
        event = asyncio.Event()
        self.plane.after_clean_up(event.set)
        return event

    async def clean(self) -> None:
        self.may_clean.set()
        await asyncio.sleep(SETTLED)


@pytest.fixture
def host(tmp_path, monkeypatch):
    return Host(tmp_path, monkeypatch)


async def test_only_the_acknowledgement_waits_and_later_withdrawals_share_a_search(host) -> None:
    async with host:
        assert host.acknowledgement().is_set()
        for left in ((3, 4, 5), (4, 5), (5,)):
            await host.apply(serving(web=left))
            assert host.follows(host.view)
        acknowledged = host.acknowledgement()
        await asyncio.sleep(SETTLED)
        assert not acknowledged.is_set()
        await host.clean()
        assert acknowledged.is_set()
        assert host.searches == [{address(BACKEND, 2)}, {address(BACKEND, 3), address(BACKEND, 4)}]


@pytest.mark.parametrize("skips_a_view", [False, True])
async def test_the_next_holder_of_an_address_is_unreachable_until_the_old_flows_are_gone(host, skips_a_view) -> None:
    async with host:
        if not skips_a_view:
            await host.apply(serving(web=(3,)))
        await host.apply(serving(web=(3, 4), db=(2, 6)))
        assert host.follows(serving(web=(3, 4), db=(6,)))
        assert (BACKEND.vni, address(BACKEND, 2)) not in host.kernel.state.neighbours
        at_acknowledgement = []
        host.plane.after_clean_up(lambda: at_acknowledgement.append(host.follows(host.view)))
        await host.clean()
        assert address(BACKEND, 2) in host.searches[0]
        assert at_acknowledgement == [True]


async def test_a_container_gets_its_address_when_the_old_flows_are_gone(host) -> None:
    async with host:
        await host.apply(serving(web=(3,)))
        attaching = asyncio.create_task(host.attach("t2", BACKEND))
        await host.attach("t11", BACKEND)
        await asyncio.sleep(SETTLED)
        assert not attaching.done()
        await host.clean()
        assert attaching.done() and "t2" in host.containers


async def test_only_callers_are_searched_unless_their_record_is_new(host, monkeypatch) -> None:
    async with host:
        monkeypatch.setattr(calls, "called", lambda _: set())
        await host.apply(serving(web=(3, 4, 5)))
        await host.clean()
        assert not host.searches
        await host.stop()
        await host.start()
        for left, pause in (((3, 4, 5), 0), ((4, 5), calls.FLOW_LIFETIME), ((5,), SETTLED)):
            await host.apply(serving(web=left))
            await asyncio.sleep(pause)
        assert host.searches == [{address(BACKEND, 3)}]


async def test_a_failed_clean_up_is_repeated_until_its_container_is_gone(host, monkeypatch) -> None:
    async with host:

        def refused(_) -> None:
            raise OSError(errno.EINVAL, "setns: Invalid argument")

        monkeypatch.setattr(conntrack, "flush", refused)
        await host.apply(serving(web=(3,)))
        acknowledged = host.acknowledgement()
        await host.clean()
        assert not acknowledged.is_set()
        await host.detach("t10")
        await asyncio.sleep(SETTLED)
        assert acknowledged.is_set()
