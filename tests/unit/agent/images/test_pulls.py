"""What those hear who wait for an image: while a registry is silent, while it is tried again, and once it answers."""

import asyncio
import socket
from collections.abc import AsyncGenerator, AsyncIterator

import pytest
from swarm.basics.errors import NotFound, SwarmError, Unavailable

from agent.images.pulls import (
    LINGER,
    OnStall,
    Pulls,
    PullStep,
    address_of,
    steps_of,
    unreachable,
    uses_proxy_or_mirror,
    watched,
)
from agent.images.reference import parse
from tests.support.waiting import idle

WANTED = parse("registry.test:5000/web:1", "")
NOT_YET = "image registry.test:5000/web:1: the registry registry.test:5000 has not answered yet"


class Buildah:
    """Prints the given output. At a `None` it is silent until the test resumes it."""

    def __init__(self, *words: str | None) -> None:
        self.words = words
        self.resume = asyncio.Event()
        self.ended = False

    async def lines(self) -> AsyncGenerator[str]:
        try:
            for word in self.words:
                if word is None:
                    await self.resume.wait()
                else:
                    yield word
        finally:
            self.ended = True


class Registry:
    """`reason` is what trying its port finds."""

    def __init__(self, reason: str = "") -> None:
        self.reason = reason
        self.tried = 0
        self.asked = asyncio.Event()

    async def __call__(self) -> str:
        self.tried += 1
        self.asked.set()
        return self.reason


async def steps(output: AsyncIterator[PullStep], buildah: Buildah, *, until: str = "") -> list[str]:
    """What is heard, lines and `!problem`; silence ends when `until` was heard."""
    heard = []
    async for step in output:
        heard.append(step.line if step.problem is None else f"!{step.problem}")
        if until and heard[-1].startswith(until):
            buildah.resume.set()
    return heard


async def test_a_registry_that_answers_is_neither_tried_nor_complained_about() -> None:
    buildah, registry = Buildah("Trying to pull", "Getting image source signatures", None, "Copying blob"), Registry()
    heard = steps(watched(steps_of(buildah.lines(), WANTED), WANTED, registry, stall_timeout=0), buildah)
    listening = asyncio.ensure_future(heard)
    buildah.resume.set()
    assert await listening == ["Trying to pull", "Getting image source signatures", "Copying blob"]
    assert registry.tried == 0


async def test_a_stall_is_reported_until_the_registry_responds() -> None:
    buildah, registry = Buildah("Trying to pull", None, "Getting image source signatures"), Registry()
    heard = await steps(
        watched(steps_of(buildah.lines(), WANTED), WANTED, registry, stall_timeout=0.01), buildah, until="!"
    )
    assert heard == ["Trying to pull", f"!{NOT_YET}", "Getting image source signatures", "!"]


async def test_a_registry_that_cannot_be_reached_either_way_is_given_up_and_buildah_ended() -> None:
    buildah, registry = Buildah("Trying to pull", None), Registry("no route to host")
    with pytest.raises(Unavailable, match=r"registry\.test:5000/web:1: the registry cannot be reached: no route"):
        await steps(watched(steps_of(buildah.lines(), WANTED), WANTED, registry, stall_timeout=0.01), buildah)
    assert registry.tried == 1 and buildah.ended


async def test_a_slow_registry_is_tried_once_and_then_waited_for() -> None:
    buildah, registry = Buildah("Trying to pull", None, "Copying blob"), Registry()
    output = watched(steps_of(buildah.lines(), WANTED), WANTED, registry, stall_timeout=0.01)
    listening = asyncio.ensure_future(steps(output, buildah))
    await registry.asked.wait()
    await idle()
    assert not listening.done()
    buildah.resume.set()
    assert (await listening)[-2:] == ["Copying blob", "!"]
    assert registry.tried == 1


async def test_the_reason_of_each_attempt_is_reported_while_the_next_is_made() -> None:
    line = "Failed, retrying in 500ms ... (1/2). Error: initializing source docker://r: connect: connection refused"
    buildah, registry = Buildah(line, "Copying blob"), Registry()
    heard = await steps(watched(steps_of(buildah.lines(), WANTED), WANTED, registry), buildah)
    assert heard[1].startswith("!image registry.test:5000/web:1: the registry cannot be reached: initializing source")
    assert heard[1].endswith("connection refused; trying again")
    assert heard[2:] == ["Copying blob", "!"]


async def test_a_caller_that_leaves_stops_buildah() -> None:
    buildah = Buildah("Trying to pull", None)
    output = watched(steps_of(buildah.lines(), WANTED), WANTED, Registry(), stall_timeout=60)
    assert (await anext(output)).line == "Trying to pull"
    await output.aclose()
    assert buildah.ended


async def test_all_who_wait_for_one_pull_hear_its_trouble_also_those_who_came_late() -> None:
    begun, finish = asyncio.Event(), asyncio.Event()
    pulls = 0

    async def pull(wanted: object, auth: str, tell: OnStall) -> None:
        nonlocal pulls
        pulls += 1
        tell("slow")
        begun.set()
        await finish.wait()
        tell("")

    joined = Pulls(pull)
    first: list[str] = []
    second: list[str] = []
    one = asyncio.ensure_future(joined.join(WANTED, "", first.append))
    await begun.wait()
    two = asyncio.ensure_future(joined.join(WANTED, "", second.append))
    await idle()
    finish.set()
    await asyncio.gather(one, two)
    assert (pulls, first, second) == (1, ["slow", ""], ["slow", ""])


async def test_a_pull_stops_with_its_last_waiter_and_the_next_starts_over() -> None:
    ended = 0

    async def pull(wanted: object, auth: str, tell: OnStall) -> None:
        nonlocal ended
        try:
            await asyncio.Event().wait()
        finally:
            ended += 1

    joined = Pulls(pull)
    for number in (1, 2):
        waits = [asyncio.ensure_future(joined.join(WANTED, "", lambda _: None)) for _ in range(2)]
        await idle()
        waits[0].cancel()
        await asyncio.gather(waits[0], return_exceptions=True)
        assert ended == number - 1
        waits[1].cancel()
        await asyncio.gather(waits[1], return_exceptions=True)
        assert ended == number


@pytest.mark.virtual_time
@pytest.mark.parametrize(("pause", "starts"), [(LINGER / 2, 1), (2 * LINGER, 2)])
async def test_a_long_pull_waits_a_while_for_the_successor_of_its_task(pause: float, starts: int) -> None:
    begun = 0

    async def pull(wanted: object, auth: str, tell: OnStall) -> None:
        nonlocal begun
        begun += 1
        await asyncio.sleep(100)

    joined = Pulls(pull)
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(joined.join(WANTED, "", lambda _: None), 10)
    await asyncio.sleep(pause)
    await joined.join(WANTED, "", lambda _: None)
    assert begun == starts


async def test_a_failed_pull_fails_all_who_wait() -> None:
    async def pull(wanted: object, auth: str, tell: OnStall) -> None:
        raise NotFound("gone")

    joined = Pulls(pull)
    found = await asyncio.gather(*(joined.join(WANTED, "", lambda _: None) for _ in range(2)), return_exceptions=True)
    assert [type(error) for error in found] == [NotFound, NotFound]
    assert all(isinstance(error, SwarmError) for error in found)


@pytest.mark.parametrize(
    ("registry", "address"),
    [
        ("registry.test:5000", ("registry.test", 5000)),
        ("registry.test", ("registry.test", 443)),
        ("[fd00::1]:5000", ("fd00::1", 5000)),
        ("[fd00::1]", ("fd00::1", 443)),
        ("docker.io", ("registry-1.docker.io", 443)),
    ],
)
def test_where_a_registry_is(registry: str, address: tuple[str, int]) -> None:
    assert address_of(registry) == address


async def test_an_invalid_host_name_gives_a_clear_error() -> None:
    """A task whose image is of such a registry failed because "the node daemon failed unexpectedly"."""
    name = f"{'a' * 64}.example.com"
    assert await unreachable(name) == f"{name} port 443 is not the address of a host"
    assert await unreachable("127.0.0.1:99999") == "127.0.0.1 port 99999 is not the address of a host"


async def test_a_port_is_tried() -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        port = server.getsockname()[1]
        assert await unreachable(f"127.0.0.1:{port}") == ""
    assert "127.0.0.1 port" in await unreachable(f"127.0.0.1:{port}")


@pytest.mark.parametrize(
    ("text", "environment", "elsewhere"),
    [
        ("", {}, False),
        ("# [[registry.mirror]]\nunqualified-search-registries = []", {}, False),
        ("[[registry]]\nlocation = 'a.lan'\n[[registry.mirror]]\nlocation = 'b.lan'", {}, True),
        ("[[registry]]\nprefix = 'a.lan'\n location = 'b.lan'", {}, True),
        ("[[registry]]\nprefix = 'c.lan'\n location = 'b.lan'", {}, False),
        ("[[registry]]\nlocation = 'a.lan'\ninsecure = true", {}, False),
        ("[[registry", {}, True),
        ("", {"HTTPS_PROXY": "http://proxy:3128"}, True),
        ("", {"https_proxy": ""}, False),
    ],
)
def test_when_the_registrys_own_address_says_nothing(text: str, environment: dict[str, str], elsewhere: bool) -> None:
    assert uses_proxy_or_mirror(parse("a.lan/web:1"), [text], environment) is elsewhere
