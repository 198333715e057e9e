"""The log driver of a standalone container sends each line once, over its runs and over restarts of the agent."""

import socket

from tests.support.agents.standalone import Host, host
from tests.support.agents.syslog import received, server, started, write
from tests.support.waiting import until

__all__ = ["host", "server"]


async def test_each_line_is_sent_once(host: Host, server: socket.socket) -> None:
    before = await host.agent()
    controller = await started(before, server)
    write(controller, "unfinished", whole=False)
    await controller.stop()
    assert await received(server) == "unfinished"
    await controller.start()
    write(controller, "second-run")
    await controller.stop()
    assert await received(server) == "second-run"
    await until(lambda: not controller.container.needs_log)
    await controller.start()
    await before.close()
    write(controller, "without-agent")
    await (await host.agent()).find("web").stop()
    assert await received(server) == "without-agent"


async def test_the_next_agent_sends_the_rest_of_an_exited_container(host: Host, server: socket.socket) -> None:
    before = await host.agent()
    controller = await started(before, server)
    await controller.stop()
    await before.close()
    write(controller, "unsent")
    await host.agent()
    assert await received(server) == "unsent"


async def test_a_container_is_removed_after_its_last_line_is_sent(host: Host, server: socket.socket) -> None:
    controller = await started(await host.agent(), server, auto_remove=True)
    write(controller, "last")
    host.runtime.end(controller.id, 0)
    await controller.container.until(lambda: controller.container.is_removed)
    assert await received(server) == "last"
