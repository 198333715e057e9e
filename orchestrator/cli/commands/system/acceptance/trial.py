"""The stack of one run, and the calls that all checks share. Each call and each wait has a deadline."""

import asyncio
import secrets
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import suppress
from functools import partial
from typing import Any

from swarm.basics.clock import duration
from swarm.basics.errors import DeadlineExceeded, NotFound, SwarmError
from swarm.basics.names import NODE_METADATA_KEY
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types
from swarm.v1.control_pb2_grpc import ControlStub
from swarm.v1.inside_pb2 import ExecCommand, Opening
from swarm.v1.inside_pb2_grpc import InsideStub
from swarm.v1.node_pb2_grpc import BuildHostStub

from orchestrator.cli.commands.stack.files import as_compose_file, stack_of_text
from orchestrator.cli.commands.system.acceptance.plan import CheckPlan
from orchestrator.cli.commands.system.acceptance.results import SWARM, Check, CheckOutcome, CheckResult, Problem
from orchestrator.client.aio import AsyncCaller, Method
from orchestrator.client.aio_exec import CommandSession
from orchestrator.stacks.messages import as_contents

POLL_INTERVAL = 0.5  # seconds
LIFETIME = 20  # timeouts from a deployment until the stack expires
AT_ONCE = 0.001  # seconds; a stack cannot expire in 0
TRANSFER = 6  # timeouts for a step that waits for a server outside the swarm


class Trial:
    def __init__(self, managers: AsyncCaller, plan: CheckPlan) -> None:
        self.managers, self.plan, self.timeout = managers, plan, plan.options.timeout
        self.name = f"doctor-{secrets.token_hex(4)}"
        self.image = f"doctor.invalid/busybox:{self.name}"  # no registry can have it; the tag ties it to the stack
        self.results: list[CheckResult] = []

    async def check(self, check: Check, node: types.Node | None, steps: Awaitable[object], advice: str) -> bool:
        """Records how `steps` end, and returns whether they passed. `advice` is for failures without their own."""
        name = self.plan.label(node) if node else SWARM
        try:
            await steps
        except Problem as problem:
            result = CheckResult(check, name, problem.outcome, str(problem), problem.advice or advice)
        except DeadlineExceeded:  # its sentence would blame the manager that only forwards the call
            result = CheckResult(
                check, name, CheckOutcome.FAILED, "it did not finish in time; --timeout allows more", advice
            )
        except SwarmError as error:
            result = CheckResult(check, name, CheckOutcome.FAILED, str(error), advice)
        else:
            result = CheckResult(check, name, CheckOutcome.PASSED)
        self.results.append(result)
        return result.outcome == CheckOutcome.PASSED

    async def until[T](self, attempt: Callable[[], Awaitable[T]], timeouts: float = 1) -> T:
        """Repeats `attempt` while it raises Problem or SwarmError. Raises its last error."""
        deadline = time.monotonic() + timeouts * self.timeout
        while True:
            try:
                return await attempt()
            except Problem, SwarmError:
                if time.monotonic() > deadline:
                    raise
            await asyncio.sleep(POLL_INTERVAL)

    async def call(self, method: Callable[[ControlStub], Any], request: Any, timeouts: float = 1) -> Any:
        return await self.managers.call(lambda channel: method(ControlStub(channel)), request, timeouts * self.timeout)

    def stream(self, method: Callable[[ControlStub], Any], request: Any, timeouts: float = 1) -> AsyncIterator[Any]:
        return self.managers.stream(lambda channel: method(ControlStub(channel)), request, timeouts * self.timeout)

    def service(self, node: types.Node | None, script: str = "true", **keys: Any) -> dict[str, Any]:
        """A service of a Compose file, which runs `script` and then waits."""
        deploy = {
            "placement": {"constraints": [f"node.id=={node.id}"] if node else []},
            "update_config": {"monitor": "1s", "failure_action": "pause"},
            **keys.pop("deploy", {}),
        }
        command = ["sh", "-ec", f"trap 'sleep 1; exit 0' TERM; {script}; sleep 86400 & wait"]
        return {"image": self.image, "command": command, "deploy": deploy, **keys}

    async def deploy(self, services: Mapping[str, Any], *, expires: float = 0, **sections: Any) -> int:
        """Releases a part of the stack, and leaves the rest as it is. Returns the number of the release."""
        stack = stack_of_text(as_compose_file({"name": self.name, "services": services, **sections}))
        request = control.DeployStackRequest(
            name=self.name,
            contents=as_contents(stack, lambda _: ""),
            resolve_image={spec.name: "never" for spec in stack.services},
            expires=duration(expires or LIFETIME * self.timeout),
            built=[self.image],
            leaves_data=True,  # else a new part would count as a renamed one, whose volume it does not mount
        )
        return int((await self.call(lambda stub: stub.DeployStack, request)).release.number)

    async def reserve(self, expires: float = 0) -> None:
        """Creates the stack without a task, or sets its time. The leader then knows the image that it must remove."""
        await self.deploy({"idle": self.service(None, deploy={"replicas": 0})}, expires=expires)

    async def expire(self) -> None:
        with suppress(NotFound):  # the leader may begin the removal before it responds
            await self.reserve(expires=AT_ONCE)

    async def removed(self) -> None:
        with suppress(NotFound):
            await self.call(lambda stub: stub.GetStack, control.GetRequest(reference=self.name))
            raise Problem(f"the stack {self.name} is not removed yet; a node may be down or hang")

    async def stored(self, service: str) -> types.Service:
        request = control.GetRequest(reference=f"{self.name}_{service}")
        found: types.Service = (await self.call(lambda stub: stub.GetService, request)).summary.service
        return found

    async def running(self, service: str, node: types.Node) -> types.Task:
        """Waits for the service's task on this node. Raises Problem, at once if a task has failed."""
        request = control.ListTasksRequest(filters=[control.Filter(key="service", value=f"{self.name}_{service}")])

        async def settled() -> types.Task:
            tasks: list[types.Task] = (await self.call(lambda stub: stub.ListTasks, request)).tasks
            reason = "the service has no task"
            for task in tasks:
                if task.status.state in (types.TASK_STATE_FAILED, types.TASK_STATE_REJECTED):
                    return task
                if task.desired_state == types.TASK_STATE_RUNNING:
                    if task.status.state == types.TASK_STATE_RUNNING and task.node_id == node.id:
                        return task
                    reason = task.status.error or task.status.message or "the node reports nothing"
                    if task.status.state == types.TASK_STATE_RUNNING:
                        reason = "it still runs on its earlier node, whose log of swarmd says why"
            raise Problem(f"no container ran on {self.plan.label(node)} after {self.timeout:g} s: {reason}")

        task = await self.until(settled)
        if task.status.state != types.TASK_STATE_RUNNING:
            raise Problem(task.status.error or "the container failed")
        return task

    async def shell(self, task: types.Task, script: str) -> str:
        """What the script prints in the task's container, also as errors."""
        opening, printed = Opening(reference=task.id, exec=ExecCommand(arguments=["sh", "-c", script])), _Printed()
        connect = partial(self.managers.stream, lambda channel: InsideStub(channel).Connect)
        try:
            async with asyncio.timeout(self.timeout):
                await CommandSession(connect, opening).run(printed)
        except TimeoutError:
            raise Problem(f"a command in the container did not end within {self.timeout:g} s") from None
        return printed.data.decode(errors="replace").strip()

    async def expect(self, task: types.Task, script: str, word: str, problem: str, advice: str = "") -> None:
        """Runs a script in a task, and raises the problem unless it prints this word."""
        if word not in (await self.shell(task, script)).split():
            raise Problem(problem, advice)


def images_of(node: types.Node, method: Callable[[BuildHostStub], Any]) -> Method:
    """A method that the managers forward to the node's image store."""
    return lambda channel: partial(method(BuildHostStub(channel)), metadata=((NODE_METADATA_KEY, node.id.encode()),))


class _Printed:
    data = b""

    async def read(self) -> bytes:
        return b""

    async def write(self, stream: int, data: bytes) -> None:
        self.data += data
