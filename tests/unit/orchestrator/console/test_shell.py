"""What the browser's terminal sends. tests/cluster/test_dashboard.py runs a real shell."""

import asyncio
import io

import pytest
from hypothesis import given
from hypothesis import strategies as st
from swarm.basics.errors import InvalidArgument

from orchestrator.console.shell import MAX_LINE, Terminal


class Socket:
    def __init__(self, sent: bytes, piece: int = 4096) -> None:
        self._sent, self._piece = io.BytesIO(sent), piece

    async def read(self) -> bytes:
        return self._sent.read(self._piece)

    async def write(self, data: bytes) -> None:
        raise NotImplementedError


@given(st.lists(st.binary(min_size=1), max_size=5), st.integers(1, 50))
def test_any_input_arrives_however_it_is_split(typed: list[bytes], piece: int) -> None:
    sent = "".join(f"input {each.hex()}\nsize 30 100\n" for each in typed)
    terminal, sizes = Terminal(Socket(sent.encode(), piece)), list[tuple[int, ...]]()

    async def received() -> list[bytes]:
        await terminal.listen(lambda *size: sizes.append(size))
        return [await terminal.read() for _ in typed]

    assert asyncio.run(received()) == typed and sizes == [(30, 100)] * len(typed)


async def test_malformed_messages_are_refused() -> None:
    for sent in (b"input \n", b"input 6\n", b"size 70000 1\n", b"\xff\n", b"input " + b"61" * MAX_LINE):
        with pytest.raises(InvalidArgument, match="reload the page"):
            await Terminal(Socket(sent)).listen(lambda *size: None)
