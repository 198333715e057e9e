"""Keeps the host's firewalls as the swarm's setting demands, and knows what they block.

While the setting is on, it is stored in STATE/firewall. So after a reboot the rules return without a manager, which could
not get its quorum before. The file stays until the rules are removed. The members come from the node's assignments.
"""

import asyncio
import contextlib
import logging
import random
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path

from google.protobuf.message import DecodeError
from swarm.basics.errors import SwarmError
from swarm.basics.names import MONITORING_PORT, VXLAN_PORT
from swarm.concurrency.cancellation import run_shielded
from swarm.concurrency.retry import Backoff, retry
from swarm.host.durable import write_atomically
from swarm.host.firewalls import PREROUTING, BaseChain
from swarm.v1.types_pb2 import FirewallSettings, HostProblem

from agent.network.container.sandboxes import as_swarm_error
from agent.network.firewall import firewalld, host, openings, problems
from agent.network.firewall.addresses import Addresses
from agent.network.firewall.table import Access, firewall_table
from agent.network.firewall.untracked import UntrackedTunnels
from agent.network.firewall.vrrp import VrrpFilter
from agent.network.host import devices
from agent.network.ipv6.listeners import LOOPBACK, PortListener
from agent.network.kernel.ruleset import NftTable, difference

log = logging.getLogger(__name__)

MIN_INTERVAL = 0.2  # seconds between two updates, so that many joins share one
BACKOFF = Backoff(first=1.0, maximum=3.0)
# A removed node stops its tasks only after a majority of the managers has refused it. So it reaches them this long.
FORMER_MEMBER_PERIOD = 3600.0  # seconds


@dataclass(frozen=True)
class Members:
    """What a node knows of its swarm."""

    address: str  # its own
    others: Addresses
    is_manager: bool
    complete: bool  # False until the node has assignments; it then knows only the managers
    public: tuple[int, ...] = ()  # the ports of its proxy, while that runs
    data_path_address: str = ""  # its own
    data_paths: Addresses = field(default_factory=Addresses)  # of the others
    mesh: bool = False
    plain: bool = True  # some network is not encrypted
    behind_nat: bool = False
    local_address: str = ""  # of its interface, if 1:1 NAT translates that to `address`
    relayed: tuple[PortListener, ...] = ()  # its published ports on IPv6


class Firewall:
    """The firewalls of one host. `run` runs during a membership, and `clear` after it."""

    def __init__(self, state_dir: Path, now: Callable[[], float] = time.monotonic) -> None:
        self._path, self._now = state_dir / "firewall", now
        self._others = Addresses()
        self._removed_at: dict[str, float] = {}  # by address
        self._stored = _load(self._path)
        self._vrrp = VrrpFilter(state_dir)
        self._untracked = UntrackedTunnels()
        self._settings = self._stored or FirewallSettings(vrrp=self._vrrp.is_on)
        self._members: Callable[[], Members] | None = None
        self._public: object = None  # what decided the open ports, as last applied
        self._changed = asyncio.Event()
        self._updating = asyncio.Lock()
        self._applied: tuple[FirewallSettings, Members] | None = None
        self._table: NftTable | None = None  # None: unknown
        self._chains: list[BaseChain] | None = None  # None: they must be read and opened
        self.problems: list[HostProblem] = []

    @property
    def is_enabled(self) -> bool:
        return self._settings.enabled

    def use(self, settings: FirewallSettings) -> None:
        """Takes the settings from a manager."""
        self._settings = FirewallSettings.FromString(settings.SerializeToString())  # frees the rest of the message
        self.changed()

    def changed(self) -> None:
        """Notes that the members or the proxy may have changed."""
        self._changed.set()

    async def run(self, members: Callable[[], Members]) -> None:
        """Follows the settings and the members until it is cancelled."""
        self._members = members
        try:
            while True:
                await retry(self._follow, backoff=BACKOFF, rng=random.Random(), on=(SwarmError,))
                await asyncio.sleep(MIN_INTERVAL)
                await self._changed.wait()
        finally:
            self._members = None
            await run_shielded(self._track_tunnels())

    async def _follow(self) -> None:
        self._changed.clear()
        await self._update(verify=False)

    async def _track_tunnels(self) -> None:
        """Removes the table that exempts tunnels from connection tracking.

        From now on, nobody would notice a new firewall."""
        async with self._updating:
            self._applied = None
            with contextlib.suppress(SwarmError, OSError):
                await self._untracked.remove()

    async def restore(self) -> list[str]:
        """Repairs what other programs changed, and returns a sentence for each repair. Raises SwarmError."""
        return await self._update(verify=True)

    async def dropping(self, port: int) -> list[HostProblem]:
        """Finds the prerouting chains that drop a TCP port. Only `doctor` asks, because a user may close it on purpose."""
        if self._members is None:
            return []
        known = self._members()
        uplinks = await asyncio.to_thread(devices.uplinks, known.local_address or known.address)
        return problems.dropped_early(await host.foreign_chains([PREROUTING]), port, uplinks)

    async def clear(self) -> None:
        """Removes the rules and forgets the settings. Raises SwarmError."""
        async with self._updating:
            self._settings, self._applied, self._chains, self.problems = FirewallSettings(), None, None, []
            self._others, self._removed_at = Addresses(), {}
            with as_swarm_error("the firewall rules cannot be removed"):
                await self._vrrp.turn_off()
                await self._remove()

    async def _update(self, *, verify: bool) -> list[str]:
        async with self._updating:
            if self._members is None:
                return []
            wanted = self._settings, self._members()
            if wanted == self._applied and not verify:
                return []
            if verify or self._applied is None or self._applied[0] != wanted[0]:
                self._chains = None
            self._applied = None
            try:
                with as_swarm_error("the host's firewalls cannot be updated"):
                    repairs = await self._apply(*wanted, verify=verify)
            except SwarmError as error:
                self.problems = problems.failed(error)
                raise
            self._applied = wanted
            return repairs

    async def _apply(self, settings: FirewallSettings, known: Members, *, verify: bool) -> list[str]:
        access = await self._access(settings, known)
        public = access.open_ports, access.relayed, access.monitoring, access.has_ipv6, access.vrrp
        if public != self._public:
            self._chains = None
        uplinks = await asyncio.to_thread(devices.uplinks, known.local_address or known.address)
        await self._untracked.update(access, ruleset_changed=self._chains is None)
        repairs = []
        if settings.vrrp:
            repairs += await self._vrrp.turn_on(verify=verify)
        else:
            await self._vrrp.turn_off()
        if settings.enabled:
            await self._store(settings)
            repairs += await self._protect(access, complete=known.complete, verify=verify)
            if public != self._public:
                await firewalld.close(keep=access)
            repairs += await self._open(access, uplinks)
        else:
            await self._remove()
            if self._chains is None:
                with contextlib.suppress(SwarmError):  # without the setting, a host may lack the program `nft`
                    self._chains = await host.foreign_chains()
        self._public, chains = public, self._chains or []
        self.problems = await asyncio.to_thread(problems.blocked, chains, access, uplinks, managed=settings.enabled)
        return repairs

    async def _access(self, settings: FirewallSettings, known: Members) -> Access:
        former = self._former(known)
        own = known.data_path_address
        return Access(
            known.address,
            known.others,
            allowed=tuple(settings.allow_from),
            has_users=settings.has_users,
            tunnel_port=settings.data_path_port or VXLAN_PORT,
            is_manager=known.is_manager,
            former=former,
            public=known.public,
            data_paths=known.data_paths,
            tunnel_link=(await asyncio.to_thread(devices.uplinks, own))[0] if own else "",
            mesh=known.mesh,
            plain=known.plain,
            behind_nat=known.behind_nat,
            local_address=known.local_address,
            relayed=tuple(one for one in known.relayed if one.address != LOOPBACK),
            monitoring=(MONITORING_PORT,) if settings.monitoring and known.is_manager else (),
            vrrp=settings.vrrp,
        )

    def _former(self, known: Members) -> Addresses:
        """The addresses of recently removed nodes, if this is a manager."""
        now = self._now()
        if known.complete:
            self._removed_at |= dict.fromkeys(self._others.missing_from(known.others), now)
            self._others = known.others
        self._removed_at = {each: at for each, at in self._removed_at.items() if now - at < FORMER_MEMBER_PERIOD}
        return Addresses.of(*self._removed_at) if known.is_manager else Addresses()

    async def _protect(self, access: Access, *, complete: bool, verify: bool) -> list[str]:
        repairs = []
        if verify and self._table is not None and await asyncio.to_thread(host.differs, self._table):
            self._table = None
            repairs.append("the rules that protect the cluster ports were gone or changed")
        # The table of an earlier process knows more members than a node without assignments.
        if complete or not await host.has_table():
            table, before, self._table = firewall_table(access), self._table, None
            await host.run_nft(difference(before, table))
            self._table = table
        return repairs

    async def _open(self, access: Access, uplinks: list[str]) -> list[str]:
        if self._chains is not None:
            return []
        chains = await host.foreign_chains()
        opened = await host.open_chains(chains, openings.needed(access, uplinks), access)
        self._chains = await host.foreign_chains() if opened else chains
        if opened:
            log.info("opened %s to the swarm", " and ".join(opened))
        return [f"the swarm's rules in {name} were missing or misplaced" for name in opened]

    async def _store(self, settings: FirewallSettings) -> None:
        if settings != self._stored:
            self._stored = settings
            try:
                await asyncio.to_thread(write_atomically, self._path, settings.SerializeToString())
            except OSError as error:  # the rules apply anyway, and each session sends the settings again
                log.error("%s cannot be written: %s; continuing without it", self._path, error)

    async def _remove(self) -> None:
        if self._stored is not None:
            self._table = None
            await host.remove_rules()
            self._path.unlink(missing_ok=True)
            self._stored = None


def _load(path: Path) -> FirewallSettings | None:
    with contextlib.suppress(OSError, DecodeError):
        return FirewallSettings.FromString(path.read_bytes())
    return None
