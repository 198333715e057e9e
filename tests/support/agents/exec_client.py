"""The client's end of an exec session."""

import asyncio
from pathlib import Path

from swarm.rpc import conversation as talk
from swarm.rpc.conversation import Conversation, Frame

from agent.exec.sessions import ExecSessions
from agent.runtime.interface import Program, Terminal

ID = "0123456789abcdef"


class Client:
    """Speaks to one session."""

    def __init__(self, directory: Path) -> None:
        self.sessions = ExecSessions(directory, lambda _: None)
        self.talk = Conversation()
        self.output = {talk.OUTPUT: b"", talk.ERROR_OUTPUT: b""}
        self.exit: Frame | None = None
        self.reads = True  # confirms what it hears
        self.unread = 0

    async def begin(self, *arguments: str, stdin: bool = True, terminal: Terminal | None = None) -> Client:
        program = Program(arguments)
        self.reader, self.writer = await self.sessions.begin(ID, program, stdin=stdin, terminal=terminal)
        self.talk.connected()
        return self

    async def again(self) -> None:
        """As after a restart of the agent: the session is no longer known."""
        self.writer.close()
        found = await ExecSessions(self.sessions._directory.parent, lambda _: None).connect(ID)
        assert found is not None
        self.reader, self.writer = found
        self.talk.connected()

    async def step(self) -> None:
        if self.reads:
            self.talk.done(self.unread)
            self.unread = 0
        self.writer.write(self.talk.outgoing)
        self.talk.sent(len(self.talk.outgoing))
        async with asyncio.timeout(30):
            data = await self.reader.read(1 << 18)
        assert data, "the session ended"
        for frame in self.talk.hear(data):
            if frame.kind == talk.EXIT:
                self.exit = frame
            else:
                self.output[frame.kind] += frame.content
            self.unread += 1

    async def until(self, text: bytes) -> None:
        while text not in self.output[talk.OUTPUT]:
            await self.step()

    async def code(self) -> int:
        """Also waits until the session has gone and left nothing."""
        while self.exit is None:
            await self.step()
        self.talk.done(self.unread)
        self.writer.write(self.talk.outgoing)
        async with asyncio.timeout(30):
            while await self.reader.read(1 << 18):
                pass
        assert list(self.sessions._directory.iterdir()) == []
        return self.exit.content[0]
