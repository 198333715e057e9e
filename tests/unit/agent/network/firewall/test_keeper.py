"""When a node writes and removes its firewall rules. `tests/cluster/servers/test_firewalls.py` has the real firewalls."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable
from dataclasses import replace
from pathlib import Path

import pytest
from swarm.basics.errors import FailedPrecondition
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.concurrency.retry import Backoff
from swarm.host.firewalls import BaseChain, base_chains, has_rules
from swarm.v1.types_pb2 import FirewallSettings

from agent.network.firewall import firewalld, host, keeper
from agent.network.firewall.addresses import Addresses
from agent.network.firewall.keeper import Firewall, Members
from agent.network.layout import UNTRACKED_TABLE
from tests.support.agents.rulesets import docker
from tests.support.simulations.network.kernel import after_commands
from tests.support.waiting import until

ON = FirewallSettings(enabled=True, allow_from=["198.51.100.0/24", "198.51.100.7/32"], data_path_port=7789)
MEMBERS = Members("192.0.2.1", Addresses.of("192.0.2.2"), is_manager=True, complete=True)


class Kernel:
    """Records the commands for our table."""

    def __init__(self) -> None:
        self.commands = ""
        self.untracked: dict = {}
        self.ruleset = ""
        self.has_nft = True

    async def run_nft(self, commands: str) -> str:
        if UNTRACKED_TABLE in commands:
            self.untracked = after_commands(self.untracked, commands)
        else:
            self.commands += commands
        return ""

    async def has_table(self) -> bool:
        return bool(self.commands)

    def differs(self, _: object) -> bool:
        return not self.commands

    async def remove_rules(self) -> None:
        self.commands = ""

    async def has_foreign_rules(self) -> bool:
        await self.foreign_chains()
        return has_rules(self.ruleset)

    async def foreign_chains(self) -> list[BaseChain]:
        if not self.has_nft:
            raise FailedPrecondition("nft is not installed")
        return base_chains(self.ruleset)


@pytest.fixture
def kernel(monkeypatch: pytest.MonkeyPatch) -> Kernel:
    fake = Kernel()
    for name in ("run_nft", "has_table", "differs", "remove_rules", "foreign_chains", "has_foreign_rules"):
        monkeypatch.setattr(host, name, getattr(fake, name))
    monkeypatch.setattr("agent.network.kernel.conntrack.flush_masqueraded", lambda _: None)
    monkeypatch.setattr(keeper, "MIN_INTERVAL", 0.0)
    monkeypatch.setattr(keeper, "BACKOFF", Backoff(first=0.0))
    return fake


@contextlib.asynccontextmanager
async def running(
    state: Path,
    settings: FirewallSettings | None = None,
    members: Callable[[], Members] = lambda: MEMBERS,
    now=lambda: 0.0,
) -> AsyncIterator[Firewall]:
    """Yields after the first update."""
    firewall = Firewall(state, now)
    if settings is not None:
        firewall.use(settings)
    asked = asyncio.Event()
    task = asyncio.create_task(firewall.run(lambda: (asked.set(), members())[1]))
    try:
        await asked.wait()
        await firewall.restore()
        yield firewall
    finally:
        await cancel_and_wait(task)


async def test_after_a_reboot_the_rules_return_without_a_manager(kernel: Kernel, tmp_path: Path) -> None:
    async with running(tmp_path, ON):
        before, kernel.commands = kernel.commands, ""
    assert "ip saddr { 198.51.100.0/24 } tcp dport { 2377, 2378 }" in before
    assert "udp dport 7789" in before
    async with running(tmp_path, members=lambda: replace(MEMBERS, complete=False)):
        assert kernel.commands == before


@pytest.mark.parametrize("settings", [None, ON])
async def test_tunnels_are_untracked_only_while_no_other_firewall_is_seen(
    kernel: Kernel, tmp_path: Path, settings: FirewallSettings | None
) -> None:
    chain = "table {} {{ # handle 1\n\tchain c {{ # handle 1\n\t\ttype {}; policy {};\n{}\t}}\n}}\n".format
    rule = "\t\tmasquerade # handle 2\n"
    async with running(tmp_path, settings) as firewall:
        for kernel.ruleset, is_untracked in (
            (chain("inet filter", "filter hook input priority 0", "accept", ""), True),
            (chain("inet filter", "filter hook output priority 0", "drop", ""), False),
            (chain("ip swarm", "nat hook postrouting priority 0", "accept", rule), True),
            (chain("ip nat", "nat hook postrouting priority 0", "accept", rule), False),
            ("", True),
        ):
            assert await firewall.restore() == []
            assert bool(kernel.untracked) == is_untracked
    assert not kernel.untracked


async def test_a_restarted_agent_keeps_the_table_until_it_knows_the_members(kernel: Kernel, tmp_path: Path) -> None:
    async with running(tmp_path, ON):
        before = kernel.commands
    async with running(tmp_path, members=lambda: replace(MEMBERS, others=Addresses.of(), complete=False)):
        assert kernel.commands == before


async def test_a_join_or_removal_changes_one_element(kernel: Kernel, tmp_path: Path) -> None:
    members = MEMBERS
    async with running(tmp_path, ON, lambda: members) as firewall:
        before, members = kernel.commands, replace(MEMBERS, others=Addresses.of("192.0.2.3"))
        firewall.changed()
        await until(lambda: kernel.commands != before)
    assert kernel.commands.removeprefix(before).splitlines()[1:] == [
        "delete element inet swarm_firewall members_ip { 192.0.2.2 }",
        "add element inet swarm_firewall members_ip { 192.0.2.3 }",
        "add element inet swarm_firewall former_ip { 192.0.2.2 }",
    ]


async def test_the_proxys_ports_are_open_only_while_it_runs(
    kernel: Kernel, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    closed = asyncio.Event()
    monkeypatch.setattr(firewalld, "close", lambda **_: asyncio.sleep(0, closed.set()))
    members = replace(MEMBERS, public=(80, 443))
    async with running(tmp_path, ON, lambda: members) as firewall:
        before, members = kernel.commands, MEMBERS
        closed.clear()
        firewall.changed()
        await closed.wait()
    assert "tcp dport 443 " in before
    assert "flush chain inet swarm_firewall input" in kernel.commands.removeprefix(before)
    assert "443" not in kernel.commands.removeprefix(before)


async def test_a_lost_table_is_restored_and_reported(kernel: Kernel, tmp_path: Path) -> None:
    async with running(tmp_path, ON) as firewall:
        assert await firewall.restore() == []
        before, kernel.commands = kernel.commands, ""
        assert len(await firewall.restore()) == 1
        assert kernel.commands == before


async def test_turning_it_off_removes_the_rules_and_reports_what_is_closed(kernel: Kernel, tmp_path: Path) -> None:
    async with running(tmp_path, ON) as firewall:
        kernel.ruleset = docker()
        firewall.use(FirewallSettings())
        await until(lambda: firewall.problems)
    assert "(Docker)" in firewall.problems[0].problem
    assert not kernel.commands
    assert not list(tmp_path.iterdir())


async def test_a_host_without_nft_has_a_problem_only_with_the_setting(kernel: Kernel, tmp_path: Path) -> None:
    kernel.has_nft = False
    async with running(tmp_path) as firewall:
        assert not firewall.problems
        firewall.use(ON)
        await until(lambda: firewall.problems)
        assert "nft is not installed" in firewall.problems[0].problem
        kernel.has_nft = True
        await until(lambda: not firewall.problems)


@pytest.mark.parametrize("is_manager", [True, False])
async def test_a_removed_node_reaches_managers_for_a_while(tmp_path: Path, kernel: Kernel, is_manager: bool) -> None:
    members, now = replace(MEMBERS, is_manager=is_manager), 0.0

    async def whole_table() -> str:
        kernel.commands = ""  # as after a flush
        await firewall.restore()
        return kernel.commands

    async with running(tmp_path, ON, lambda: members, lambda: now) as firewall:
        members = replace(members, others=Addresses.of())
        assert ("192.0.2.2" in await whole_table()) == is_manager
        now = keeper.FORMER_MEMBER_PERIOD
        assert "192.0.2.2" not in await whole_table()


async def test_a_manager_is_open_to_all_only_while_nodes_behind_nat_may_call(kernel: Kernel, tmp_path: Path) -> None:
    now, members = 0.0, replace(MEMBERS, others=Addresses.of("240.0.0.2"), mesh=True)

    async def is_open() -> bool:
        kernel.commands = ""
        await firewall.restore()
        assert "240.0.0.2" not in kernel.commands
        assert "udp dport 7947 meta mark" in kernel.commands
        return "callers tcp dport 2378" in kernel.commands

    async with running(tmp_path, ON, lambda: members, lambda: now) as firewall:
        assert await is_open()
        members = replace(members, others=Addresses.of())
        assert await is_open()  # the removed node must still learn of its removal
        now += keeper.FORMER_MEMBER_PERIOD
        assert not await is_open()


async def test_vrrp_is_dropped_only_while_the_swarm_has_a_floating_address(kernel: Kernel, tmp_path: Path) -> None:
    async with running(tmp_path, FirewallSettings()):
        assert not kernel.commands
    async with running(tmp_path, FirewallSettings(vrrp=True)):
        dropping, kernel.commands = kernel.commands, ""
    assert "l4proto 112" in dropping
    async with running(tmp_path) as firewall:  # after a reboot, without a manager
        assert kernel.commands == dropping
        kernel.commands = ""
        assert len(await firewall.restore()) == 1 and kernel.commands == dropping
    async with running(tmp_path, FirewallSettings()):
        assert kernel.commands.endswith("delete table inet swarm_vrrp\n")
    assert not (tmp_path / "vrrp").exists()
