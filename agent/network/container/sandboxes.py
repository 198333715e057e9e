"""The sandboxes of this host: the network namespaces of its containers.

Each complete container has a record of its wiring. After a crash, the next agent adopts the containers that have a
record and removes the others. Tasks have their records in `RUN/network/tasks` and their namespaces in `RUN/netns`.
Standalone containers have theirs below `RUN/e`, so that no clean-up of tasks finds them.
"""

import asyncio
import contextlib
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Mapping
from dataclasses import dataclass, field
from itertools import batched
from pathlib import Path

from swarm.basics.errors import InternalError

from agent.host.layout import ContainerOwner
from agent.network.container import calls, connections, interfaces
from agent.network.container.interfaces import Tools
from agent.network.container.rules import BackendChanges, Rules, rebalancing
from agent.network.host import devices, verification
from agent.network.kernel import namespaces
from agent.network.kernel.ruleset import NftTable, difference, replacement
from agent.network.kernel.tcp_sockets import TcpSocket, list_tcp, list_with_activity
from agent.network.layout import is_port, rotation, subject
from agent.network.wiring import Interface, Wiring

CONCURRENT_BUILDS = 3  # each takes a thread; further containers wait here, and not ahead of the next view
REBALANCE_BATCH = 64  # containers whose virtual IPs change in one job; each takes a file descriptor


@dataclass
class Sandbox:
    """An attached container: its wiring and the rules in its namespace (None if unknown)."""

    wiring: Wiring
    inode: int
    rules: Rules | None = None
    lock: asyncio.Lock = field(default_factory=asyncio.Lock)
    calls_known_at: float = 0.0  # the event loop's time from which its record of `calls` is complete

    def tables(self) -> tuple[NftTable, ...]:
        return self.rules.tables() if self.rules is not None else ()


@dataclass(frozen=True)
class SandboxPaths:
    """The directories for the namespaces and records of one owner's containers."""

    owner: ContainerOwner
    namespaces: Path
    records: Path

    def remove(self) -> None:
        """Removes all namespaces and records."""
        for path in self.namespaces.glob("*"):
            namespaces.delete(path)
        for record in self.records.glob("*"):
            record.unlink(missing_ok=True)
        for directory in (self.namespaces, self.records, self.records.parent):
            with contextlib.suppress(FileNotFoundError):
                directory.rmdir()


type RulesOf = Callable[[Wiring], Rules]


class Sandboxes:
    """The network namespaces of this host's containers.

    `attached` has the complete containers by id, `building` those that are being attached."""

    def __init__(self, run_dir: Path, tools: Tools) -> None:
        self.tasks = SandboxPaths(ContainerOwner.TASK, run_dir / "netns", run_dir / "network" / "tasks")
        self.standalone = SandboxPaths(ContainerOwner.STANDALONE, run_dir / "e" / "netns", run_dir / "e" / "network")
        self.attached: dict[str, Sandbox] = {}
        self.building: dict[str, Wiring] = {}
        self._standalone_ids: set[str] = set()  # those of the reserved and attached containers that are standalone
        self._tools = tools
        self._threads = tools.threads
        self._detached_ports: list[str] = []
        self._removing = asyncio.Lock()
        self._builds = asyncio.Semaphore(CONCURRENT_BUILDS)

    def namespace(self, container_id: str) -> Path:
        return self._paths(container_id).namespaces / container_id

    def _record(self, container_id: str) -> Path:
        return self._paths(container_id).records / f"{container_id}.json"

    def _paths(self, container_id: str) -> SandboxPaths:
        return self.standalone if container_id in self._standalone_ids else self.tasks

    def subject(self, container_id: str) -> str:
        return subject(container_id, self._paths(container_id).owner)

    def wirings(self) -> dict[str, Wiring]:
        return {container_id: attached.wiring for container_id, attached in self.attached.items()}

    def standalone_wirings(self) -> dict[str, Wiring]:
        """The wirings of the standalone containers, by id."""
        return {
            container_id: wiring
            for container_id, wiring in self.wirings().items()
            if wiring.owner is ContainerOwner.STANDALONE
        }

    def described(self, attached: Sandbox) -> dict[str, object]:
        """What the resolver must know of a container."""
        wiring = attached.wiring
        return {
            "namespace": str(self.namespace(wiring.task_id).absolute()),
            "inode": attached.inode,
            "networks": [interface.network_id for interface in wiring.interfaces if not interface.ingress],
            "nameservers": list(wiring.nameservers),
            "search": list(wiring.search),
            "ipv6": any(interface.cidr6 for interface in wiring.interfaces),
            "outside": wiring.reaches_outside,
            "stack": wiring.stack,
            "links": wiring.linked(),
        }

    def interfaces(self) -> list[Interface]:
        return [interface for attached in self.attached.values() for interface in attached.wiring.interfaces]

    # ------------------------------------------------------------------------------------------------------ adoption

    def adopt(self) -> None:
        """Finds the containers that have a record and a namespace, and removes all others. Runs on a thread."""
        self.attached = {**_adopted(self.tasks), **_adopted(self.standalone)}
        self._standalone_ids |= self.standalone_wirings().keys()
        kept = {interface.port for interface in self.interfaces()}
        interfaces.remove_ports(
            link.name for link in devices.our_links() if is_port(link.alias) and link.name not in kept
        )

    # ------------------------------------------------------------------------------------------------------ changes

    async def reserve(self, container_id: str, owner: ContainerOwner) -> Path:
        if owner is ContainerOwner.STANDALONE:
            self._standalone_ids.add(container_id)
        path = self.namespace(container_id)
        if container_id not in self.attached:
            with as_swarm_error(f"{self.subject(container_id)}: its network namespace cannot be made"):
                async with self._builds:
                    await self._threads.run(interfaces.reserve, self._tools, path)
        return path

    async def build(self, wiring: Wiring, sysctls: Mapping[str, str], rules_of: RulesOf) -> None:
        """Sets up the container's namespace and records it. Cleans up after a failure."""
        container_id = wiring.task_id
        if wiring.owner is ContainerOwner.STANDALONE:
            self._standalone_ids.add(container_id)
        path = self.namespace(container_id)
        rules = rules_of(wiring)
        commands = "".join(replacement(table) for table in rules.tables())
        try:
            with as_swarm_error(f"{self.subject(container_id)}: its network cannot be set up"):
                async with self._builds:
                    await self._threads.run(interfaces.build, self._tools, path, wiring, sysctls, commands)
                # Write the record last: after a crash, the next agent removes namespaces that have no record.
                inode = path.stat().st_ino
                self._write(wiring)
        except BaseException:
            # The thread completes the build even if the caller was cancelled.
            with as_swarm_error(f"{self.subject(container_id)}: its network cannot be removed"):
                await self._threads.run(interfaces.tear_down, path, [one.port for one in wiring.interfaces])
            raise
        self.attached[container_id] = Sandbox(wiring, inode, rules)

    def _write(self, wiring: Wiring) -> None:
        record = self._record(wiring.task_id)
        temporary = record.with_suffix(".new")
        record.parent.mkdir(parents=True, exist_ok=True)
        temporary.write_text(wiring.to_json())
        temporary.replace(record)

    async def program(self, container_ids: list[str], rules_of: RulesOf) -> list[BaseException]:
        """Updates the tables of these containers. Continues if one fails, and returns the errors."""
        rest: list[str] = []
        for batch in batched(container_ids, REBALANCE_BATCH, strict=False):
            rest += await self._rebalance(list(batch), rules_of)
        results = await asyncio.gather(*(self._write_tables(id_, rules_of) for id_ in rest), return_exceptions=True)
        return [result for result in results if result is not None]

    async def _rebalance(self, container_ids: list[str], rules_of: RulesOf) -> list[str]:
        """Updates the containers in which only virtual IPs change. Returns the others."""
        rest: list[str] = []
        changes = BackendChanges()
        transactions: dict[Path, bytes] = {}
        changing: dict[Path, tuple[Sandbox, Rules]] = {}
        async with contextlib.AsyncExitStack() as locks:
            for container_id in sorted(container_ids):
                attached = await locks.enter_async_context(self._locked(container_id))
                if attached is None:
                    continue
                old, new = attached.rules, rules_of(attached.wiring)
                if old is None or not old.differs_only_in_backends(new):
                    rest.append(container_id)
                elif messages := rebalancing(*changes(old, new), rotation(container_id)):
                    path = self.namespace(container_id)
                    transactions[path], changing[path], attached.rules = messages, (attached, new), None
                else:
                    attached.rules = new
            failed = await self._threads.run(interfaces.rebalance, self._tools, transactions) if transactions else ()
            for path, (attached, new) in changing.items():
                if path in failed:
                    rest.append(attached.wiring.task_id)
                else:
                    attached.rules = new
        return rest

    async def _write_tables(self, container_id: str, rules_of: RulesOf) -> None:
        async with self._locked(container_id) as attached:
            if attached is None:
                return
            rules = rules_of(attached.wiring)
            before = {table.identity: table for table in attached.tables()}
            commands = "".join(difference(before.get(table.identity), table) for table in rules.tables())
            if not before:  # the record begins again
                attached.calls_known_at = asyncio.get_running_loop().time() + calls.FLOW_LIFETIME
            if commands:
                attached.rules = None
                await self._threads.run(interfaces.program, self._tools, self.namespace(container_id), commands)
            attached.rules = rules

    async def rewire(self, container_id: str, change: Callable[[Wiring], Wiring]) -> None:
        """Adds and removes interfaces of a container that may run."""
        async with self._locked(container_id) as attached:
            if attached is None:
                return
            old, new = attached.wiring, change(attached.wiring)
            with as_swarm_error(f"{self.subject(container_id)}: its network cannot be changed"):
                await self._threads.run(interfaces.rewire, self._tools, self.namespace(container_id), old, new)
                self._write(new)
            attached.wiring = new

    async def detach(self, container_id: str, forget: Callable[[], Awaitable[None]]) -> None:
        """Removes the container's namespace and interfaces. `forget` makes the resolver
        close its sockets in the namespace, which would keep it alive."""
        path = self.namespace(container_id)
        attached = self.attached.pop(container_id, None)
        if attached is None:  # only reserved, perhaps by an earlier process, or already gone
            with as_swarm_error(f"{self.subject(container_id)}: its network namespace cannot be removed"):
                for paths in (self.tasks, self.standalone):
                    await self._threads.run(namespaces.delete, paths.namespaces / container_id)
            self._standalone_ids.discard(container_id)
            return
        async with attached.lock:
            with as_swarm_error(f"{self.subject(container_id)}: the record of its network cannot be removed"):
                self._record(container_id).unlink(missing_ok=True)
            await forget()
            self._detached_ports += [interface.port for interface in attached.wiring.interfaces]
            async with self._removing:
                # Remove all ports that were detached during the previous removal in one step.
                ports, self._detached_ports = self._detached_ports, []
                with as_swarm_error(f"{self.subject(container_id)}: its network cannot be removed"):
                    await self._threads.run(interfaces.remove_ports, ports)
            with as_swarm_error(f"{self.subject(container_id)}: its network namespace cannot be removed"):
                await self._threads.run(namespaces.delete, path)
        self._standalone_ids.discard(container_id)

    @contextlib.asynccontextmanager
    async def _locked(self, container_id: str) -> AsyncIterator[Sandbox | None]:
        """Yields the container while nothing else changes it; None if it is gone."""
        attached = self.attached.get(container_id)
        if attached is None:
            yield None
            return
        async with attached.lock:
            yield attached if self.attached.get(container_id) is attached else None

    async def check_ports(self, *, repair: bool) -> list[str]:
        """A sentence for each interface that another program deleted or disconnected. A repair needs the bridges."""
        suspects = await self._threads.run(verification.disconnected_ports, self.interfaces())
        found: list[str] = []
        for container_id, wiring in self.wirings().items():
            if not any(interface.port in suspects for interface in wiring.interfaces):
                continue
            async with self._locked(container_id) as attached:  # look again: this process may have been changing it
                if attached is None:
                    continue
                broken = await self._threads.run(verification.disconnected_ports, attached.wiring.interfaces)
                found += broken.values()
                if broken and attached.wiring.ingress is not None:
                    attached.rules = None  # the kernel removes a chain together with its device
                if broken and repair:
                    path = self.namespace(container_id)
                    await self._threads.run(interfaces.reconnect, self._tools, path, attached.wiring)
        return found

    async def changed_tables(self) -> list[str]:
        """A sentence for each table in a container that another program changed."""
        found = []
        for container_id in list(self.attached):
            async with self._locked(container_id) as attached:
                if attached is None:
                    continue
                for table in attached.tables():
                    if await self._threads.run(_changed_parts, self._tools, self.namespace(container_id), table):
                        found.append(f"the nftables table {table.identity} of {self.subject(container_id)} was changed")
        return found

    async def inside[T](self, jobs: Mapping[str, Callable[[], T]]) -> dict[str, T]:
        """Runs a job in the namespace of each container, by its id. Leaves out those that are detached meanwhile."""
        results = {}

        def run_all(paths: Mapping[str, Path]) -> None:
            for container_id, path in paths.items():
                try:
                    with self._threads.inside(path):
                        results[container_id] = jobs[container_id]()
                except OSError:
                    if container_id in self.attached and path.exists():
                        raise

        if jobs:
            await self._threads.run(run_all, {id_: self.namespace(id_) for id_ in jobs})
        return results

    async def connections_in_use(self, container_id: str) -> int:
        if (attached := self.attached.get(container_id)) is None:
            return 0
        return connections.in_use(await self._sockets(container_id, list_with_activity), attached.wiring.interfaces)

    async def called(self, container_id: str) -> Counter[str]:
        return connections.called(await self._sockets(container_id, list_tcp) if container_id in self.attached else ())

    async def _sockets(self, container_id: str, listing: Callable[[], list[TcpSocket]]) -> list[TcpSocket]:
        with as_swarm_error(f"{self.subject(container_id)}: its connections cannot be counted"):
            return (await self.inside({container_id: listing})).get(container_id, [])


def _adopted(paths: SandboxPaths) -> dict[str, Sandbox]:
    found: dict[str, Sandbox] = {}
    for record in paths.records.glob("*"):
        wiring = _read(record, paths.owner)
        if wiring is not None and namespaces.is_namespace(path := paths.namespaces / wiring.task_id):
            found[wiring.task_id] = Sandbox(wiring, path.stat().st_ino)
        else:
            record.unlink(missing_ok=True)
    for path in paths.namespaces.glob("*"):
        if path.name not in found:
            namespaces.delete(path)
    return found


def _read(record: Path, owner: ContainerOwner) -> Wiring | None:
    try:
        return Wiring.from_json(record.read_text(), owner) if record.suffix == ".json" else None
    except ValueError, KeyError, TypeError:
        return None


def _changed_parts(tools: Tools, namespace: Path, table: NftTable) -> list[str]:
    with tools.threads.inside(namespace), tools.contexts.open() as nft:
        return verification.differing_parts(nft, table)


@contextlib.contextmanager
def as_swarm_error(what: str) -> Iterator[None]:
    """Turns an OSError into an InternalError with a message for the user."""
    try:
        yield
    except OSError as error:
        raise InternalError(f"{what}: {error.strerror or error}") from error
