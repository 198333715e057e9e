"""A node follows its host to a new address or name. `tests/cluster/test_new_addresses.py` has real hosts."""

import asyncio
import contextlib
from dataclasses import replace
from pathlib import Path

import pytest
from swarm.basics.errors import InvalidArgument
from swarm.basics.names import ADDRESS_LOST, MANAGER_ADDRESSES
from swarm.v1 import dispatcher_pb2 as dispatcher
from swarm.v1.node_pb2 import LocalRejoinRequest, LocalState
from swarm.v1.types_pb2 import FirewallSettings

from agent.network.host.addresses import HostAddress, HostAddresses
from agent.node import recovery
from agent.node.addresses.choice import place_of, successor
from agent.node.addresses.watch import AddressWatch
from agent.node.options import Options
from agent.node.paths import connection_error
from agent.node.record import NodeFile, NodeRecord
from tests.support.agents.fakes import assignments
from tests.support.agents.nodes import Node
from tests.support.managers.certificates import MANAGER, WORKER
from tests.support.ports import free_port
from tests.support.waiting import until

RECORD = NodeRecord("n1", "c1", "10.1.0.5", listen_address="127.0.0.1", agent_port=0, managers=("10.1.0.1:2378",))


def addresses(text: str) -> list[HostAddress]:
    """A word is INTERFACE=CIDR. A `*` after it marks a lease, and a `!` an address that is not usable. CIDR may be empty."""
    words = (word.split("=") for word in text.split())
    return [HostAddress(name, cidr.rstrip("*!"), "*" in cidr, "!" not in cidr) for name, cidr in words if cidr]


def interfaces(text: str) -> set[str]:
    return {word.partition("=")[0] for word in text.split()}


class Host(HostAddresses):
    def __init__(self, text: str) -> None:
        self._changed = asyncio.Event()
        self.set(text)

    def set(self, text: str) -> None:
        self._present, self._interfaces = addresses(text), interfaces(text)
        self._changed.set()

    async def read(self) -> list[HostAddress]:
        self._changed.clear()
        return self._present

    async def interfaces(self) -> set[str]:
        return self._interfaces

    def changes(self):
        return contextlib.nullcontext(self._changed.wait)


@pytest.fixture(autouse=True)
def _without_this_machine(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("agent.node.addresses.watch.is_own", lambda _: False)
    monkeypatch.setattr("agent.node.addresses.watch.address_behind", lambda _: "")


@pytest.mark.parametrize(
    ("before", "after", "chosen"),
    [
        pytest.param("eth0=10.1.0.5/24*", "eth0=10.1.0.9/24*", "10.1.0.9", id="another lease"),
        pytest.param("eth0=10.1.0.5/24*", "eth1=10.7.0.2/24 eth0=192.168.1.9/24*", "192.168.1.9", id="another router"),
        pytest.param("eth0=10.1.0.5/24*", "enp4s0=10.1.0.9/24*", "10.1.0.9", id="another network card"),
        pytest.param("eth0=10.1.0.5/24*", "eth0=10.1.0.9/24", "10.1.0.9", id="static from now on"),
        pytest.param("eth0=10.1.0.5/32*", "eth0=10.1.0.9/32*", "10.1.0.9", id="a cloud"),
        pytest.param("eth0=10.1.0.5/24 eth0=10.1.0.9/24", "eth0=10.1.0.9/24", "10.1.0.9", id="added first"),
        pytest.param("eth0=10.1.0.5/24 eth0=10.1.0.7/24", "eth0=10.1.0.7/24 eth0=10.1.0.9/24", "10.1.0.9", id="an alias"),
        pytest.param("eth0=2a00:1::5/64*", "eth0=fd00::5/64* eth0=2a00:2::7/64*! eth0=2a00:2::5/64*", "2a00:2::5", id="IPv6"),
        pytest.param("tun0=10.1.0.5/24 eth0=10.7.0.2/24", "eth0=10.7.0.2/24", "", id="the VPN is down"),
        pytest.param("eth0=8.0.0.5/24* eth0=10.19.0.5/16*", "eth0=10.19.0.5/16*", "", id="private for public"),
        pytest.param("eth0=10.1.0.5/24", "eth0=10.1.0.100/32", "", id="our floating address"),
        pytest.param("eth0=10.1.0.5/24* eth0=10.1.0.100/24", "eth0=10.1.0.100/24", "", id="another floating address"),
        pytest.param("eth0=10.1.0.5/24*", "eth0=169.254.3.4/16 eth0=fd00::5/64", "", id="no DHCP server"),
        pytest.param("eth0=10.1.0.5/24* wlan0=10.1.0.6/24*", "eth0= wlan0=10.1.0.6/24*", "", id="the link is lost"),
        pytest.param("eth0=10.1.0.5/24*", "eth0= wlan0=10.1.0.6/24*", "", id="Wi-Fi steps in"),
        pytest.param("usb0=10.1.0.5/24* wlan0=10.1.0.6/24*", "wlan0=10.1.0.7/24*", "", id="the adapter resets"),
        pytest.param("eth0=10.1.0.5/24* wlan0=10.1.0.6/24*", "wlan0=10.1.0.6/24* eth0=10.1.0.9/24*", "10.1.0.9", id="both"),
    ],
)  # fmt: skip
def test_only_an_address_in_the_same_place_replaces_the_first_one(before: str, after: str, chosen: str) -> None:
    old = addresses(before)[0].ip
    assert successor(old, place_of(old, addresses(before)), addresses(after), interfaces(after)) == chosen


async def boot(state: Path, record: NodeRecord, text: str, option: str = "") -> tuple[NodeRecord, str]:
    """Returns the record and the problem after the first check of a new daemon."""
    records = [record]

    async def change(changed: NodeRecord) -> None:
        records.append(changed)

    watch = AddressWatch(Options(state=state, advertise_address=option), Host(text), lambda: records[-1], change)
    await watch.check()
    return records[-1], " ".join(f"{each.problem}: {each.advice}" for each in watch.problems)


async def test_the_interfaces_are_remembered_across_boots_without_an_address(tmp_path: Path) -> None:
    record = replace(RECORD, data_path_address="10.2.0.5")
    assert await boot(tmp_path, record, "eth0=10.1.0.5/24 eth1=10.2.0.5/24") == (record, "")
    unchanged, problem = await boot(tmp_path, record, "")
    assert unchanged == record and "no longer has its address 10.1.0.5" in problem
    moved, problem = await boot(tmp_path, record, "eth1=10.4.0.5/24 eth0=10.3.0.5/24")
    assert (moved.address, moved.data_path_address, problem) == ("10.3.0.5", "10.4.0.5", "")


async def test_a_boot_in_which_wifi_is_faster_moves_nothing(tmp_path: Path) -> None:
    both = "eth0=10.1.0.5/24* wlan0=10.1.0.6/24*"
    await boot(tmp_path, RECORD, both)
    for early in ("wlan0=10.1.0.6/24*", "eth0= wlan0=10.1.0.6/24*", "wlan0=10.1.0.6/24*"):
        record, problem = await boot(tmp_path, RECORD, early)
        assert record == RECORD and "no longer has its address 10.1.0.5" in problem
    assert await boot(tmp_path, RECORD, both) == (RECORD, "")


@pytest.mark.parametrize("content", ["", "[]", '{"10.1.0.5": [[]]}'])
async def test_the_subnet_shows_the_new_address_if_the_file_is_damaged(tmp_path: Path, content: str) -> None:
    (tmp_path / "addresses").write_text(content)
    assert (await boot(tmp_path, RECORD, "eth1=10.7.0.2/24 eth0=10.1.0.9/24"))[0].address == "10.1.0.9"


async def test_only_an_ip_address_in_the_options_fixes_the_address(tmp_path: Path) -> None:
    record, problem = await boot(tmp_path, RECORD, "eth0=10.1.0.9/24", "10.1.0.5")
    assert record == RECORD and "--advertise-addr 10.1.0.9, or without that option" in problem
    assert (await boot(tmp_path, RECORD, "eth0=10.1.0.9/24", "eth0"))[0].address == "10.1.0.9"


async def test_an_address_behind_one_to_one_nat_stays(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("agent.node.addresses.watch.address_behind", lambda _: "10.1.0.9")
    record = replace(RECORD, address="203.0.113.7")
    assert await boot(tmp_path, record, "eth0=10.1.0.9/24*") == (record, "")


async def test_a_member_moves_its_tunnels_and_its_session_and_says_what_to_allow(tmp_path: Path) -> None:
    host = Host("eth0=10.1.0.5/24")
    node = Node(tmp_path, addresses=host)
    node.certify(WORKER)
    member, views = node.membership.begin(RECORD), node.host.data_plane.views
    await member.recovered.wait()
    await member.assignments(assignments(1, complete=True))
    member.firewall.use(FirewallSettings(enabled=True))
    host.set("")
    await until(lambda: ADDRESS_LOST in {each.kind for each in member.described().problems})
    assert "no longer has its address 10.1.0.5" in node.membership.local_state().message
    host.set("eth0=10.1.0.9/24")
    await until(lambda: views[-1].address == NodeFile(node.options.state).load().address == "10.1.0.9")
    await until(lambda: "swarm update --allow-from 10.1.0.9" in node.membership.local_state().message)
    assert member.hello().description.address == "10.1.0.9"
    await member.settings(dispatcher.SessionSettings())
    assert not node.membership.local_state().message
    await node.close()


async def test_a_manager_restarts_only_if_it_listens_at_the_old_address(tmp_path: Path) -> None:
    node, port = Node(tmp_path), free_port()
    node.certify(MANAGER)
    member = node.membership.begin(replace(RECORD, agent_port=port))
    pid = await until(lambda: member.role.manager and member.role.manager.pid)
    await member.change_record(member.record.moved("10.1.0.5", "10.1.0.9"))
    await until(
        lambda: LocalState.FromString((node.options.run / MANAGER_ADDRESSES).read_bytes()).address == "10.1.0.9"
    )
    assert member.role.manager.pid == pid

    async def listens() -> bool:
        return not await connection_error("127.0.0.2", port)

    await member.change_record(member.record.moved("10.1.0.9", "127.0.0.1").moved("127.0.0.1", "127.0.0.2"))
    await until(lambda: member.role.manager.pid not in (0, pid))
    await until(listens)
    assert not (member.role.manager.restarts or member.role.manager.problem), "that was no failure"
    await node.close()


def test_a_manager_knows_its_own_address_better_than_the_settings() -> None:
    listed = [dispatcher.ManagerEndpoint(node_id="n1", address="10.1.0.4:2378")]
    assert RECORD.with_settings(dispatcher.SessionSettings(managers=listed)).managers == ("10.1.0.5:2378",)


async def test_new_addresses_of_managers_are_stored_before_the_old_ones(tmp_path: Path) -> None:
    node = Node(tmp_path)
    node.certify(WORKER)
    await node.membership.begin(replace(RECORD, manager_ids=("m1",))).recovered.wait()
    for wrong, why in (("0.0.0.0", "cannot be the address"), ("10.1.0.2:22", "fixed ports"), ("", "not an address")):
        with pytest.raises(InvalidArgument, match=why):
            await recovery.rejoin(node.membership, LocalRejoinRequest(addresses=["10.1.0.3", wrong]))
    await recovery.rejoin(node.membership, LocalRejoinRequest(addresses=["10.1.0.2:2377", "fd00::2"]))
    stored = NodeFile(node.options.state).load()
    assert stored.managers == ("10.1.0.2:2378", "[fd00::2]:2378", "10.1.0.1:2378") and "m1" in stored.manager_ids
    await node.close()


async def test_a_member_reports_its_hosts_new_name(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    node = Node(tmp_path)
    node.certify(WORKER)
    member, reported = node.membership.begin(RECORD), []
    await member.recovered.wait()
    await asyncio.sleep(0.05)  # for the reports of its start
    monkeypatch.setattr(member.session, "describe", lambda: reported.append(member.described().hostname))
    monkeypatch.setattr("socket.gethostname", lambda: "north")
    await until(lambda: "north" in reported)
    assert node.membership.local_state().hostname == "north"
    await node.close()
