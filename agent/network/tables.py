"""Programs nftables tables of the host, and finds what other programs changed in them."""

from swarm.basics.errors import InternalError

from agent.network.container import interfaces
from agent.network.container.interfaces import Tools
from agent.network.host import verification
from agent.network.kernel.ruleset import NftTable, difference, removal


class HostTables:
    """Tables that change together, in one transaction. It has no lock: the owner calls one method at a time."""

    def __init__(self, tools: Tools) -> None:
        self.known = False  # whether the kernel should have the tables; if not, `program` writes them in full
        self._tools = tools
        self._tables: dict[str, NftTable] = {}  # by identity
        self._overwritten: list[str] = []  # changes of other programs that `program` undid

    async def program(self, *tables: NftTable) -> None:
        """Writes the difference from the last call. If another program made that impossible, writes everything."""
        wanted, was_known = {table.identity: table for table in tables}, self.known
        try:
            await self._write(wanted)
        except InternalError:
            found = await self._compare() if was_known else []
            if not found:
                raise
            self._overwritten += found
            await self._write(wanted)

    async def _write(self, wanted: dict[str, NftTable]) -> None:
        current = self._tables if self.known else {}
        commands = "".join(difference(current.get(identity), table) for identity, table in wanted.items())
        commands += "".join(removal(table) for identity, table in self._tables.items() if identity not in wanted)
        if commands:
            self.known = False
            await self._tools.threads.run(interfaces.program_host, self._tools, commands)
            self._tables, self.known = wanted, True

    async def differences(self) -> list[str]:
        """A sentence for each table that another program changed since `forget`, even if `program` restored it."""
        return self._overwritten + (await self._compare() if self.known else [])

    async def _compare(self) -> list[str]:
        found = []
        for table in self._tables.values():
            if table.chains:
                found += await self._tools.threads.run(verification.table_differences, self._tools.contexts, table)
        return found

    def forget(self) -> None:
        """Forgets what was programmed, so the next `program` writes everything again."""
        self.known, self._overwritten = False, []
