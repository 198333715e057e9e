"""Deploys stacks to a real manager, whose leader carries out the releases on a model of one node."""

import asyncio
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

import grpc
import pytest
from swarm.basics.errors import Conflict
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.rules.feature_levels import SUPPORTED
from swarm.v1 import types_pb2 as types

from orchestrator.cli import main
from orchestrator.core.controllers import ControlCore
from orchestrator.core.store import SetTaskStatus, Update, copy_of
from orchestrator.core.store.states import is_ended, is_serving, is_wanted
from tests.support.managers.api import ServedApi

COMPOSE = """\
services:
  worker: {image: 'app:1', configs: [site], deploy: &quick {update_config: {monitor: 1ms}, rollback_config: {monitor: 1ms}}}
  web: {image: 'web:1', deploy: *quick}
configs: {site: {content: one}}
"""
SECOND = COMPOSE.replace("app:1", "app:2").replace("one", "two")
QUICK = "{update_config: {monitor: 1ms}, rollback_config: {monitor: 1ms}}"


class SilentAgent:
    def unary_unary(self, path: str, **_: Any) -> Any:
        async def call(request: Any, **_: Any) -> Any:
            raise grpc.aio.AioRpcError(grpc.StatusCode.NOT_FOUND, grpc.aio.Metadata(), grpc.aio.Metadata(), "no")

        return call

    unary_stream = stream_unary = stream_stream = unary_unary


class Swarm:
    """The node rejects the image `bad`, never starts `slow`, and never stops `busy`."""

    def __init__(self, served: ServedApi, directory: Path, capsys: pytest.CaptureFixture[str]) -> None:
        self.served, self.api, self.file, self._capsys = served, served.api, directory / "compose.yaml", capsys

    def run(self, line: str, code: int = 0, *, more: Sequence[str] = ()) -> str:
        exited = main.run(["-H", self.served.host, *line.split(), *more])
        printed = "".join(self._capsys.readouterr())
        assert exited == code, printed
        return printed

    def deploy(self, text: str, flags: str = "-q", code: int = 0) -> str:
        self.file.write_text(text)
        return self.run(f"stack deploy {flags} -c {self.file} s", code)

    def history(self) -> list[str]:
        return self.run("stack history --format {{.Release}}|{{.Outcome}}|{{.Changes}} s").splitlines()

    def images(self) -> set[str]:
        snapshot = self.api.snapshot
        specs = (snapshot.revisions[task.revision_id].spec for task in snapshot.tasks if is_serving(task))
        return {spec.task.container.image for spec in specs}

    async def start(self) -> asyncio.Task[None]:
        node = copy_of(self.api.snapshot.nodes["m1"])
        node.status.state, node.description.feature_level = types.NODE_STATE_READY, SUPPORTED
        await self.api.transactions.commit([Update(node)])
        return asyncio.create_task(self._work())

    async def _work(self) -> None:
        core, api = ControlCore(self.api.ids), self.api
        while True:
            core.touch_all(api.snapshot)
            with suppress(Conflict):
                await api.transactions.commit_in_parts(core.decide(api.snapshot, api.clock.wall(), 0).changes)
            await api.transactions.commit_in_parts(list(self._reports()))
            await asyncio.sleep(0.01)
            api.clock.advance(0.01)

    def _reports(self) -> Iterator[SetTaskStatus]:
        for task in self.api.snapshot.tasks:
            if not task.node_id or is_ended(task):
                continue
            image = self.api.snapshot.revisions[task.revision_id].spec.task.container.image
            state = {"bad": types.TASK_STATE_REJECTED, "slow": task.status.state}.get(image, task.desired_state)
            if not is_wanted(task):
                state = task.status.state if image == "busy" else types.TASK_STATE_SHUTDOWN
            if state != task.status.state:
                yield SetTaskStatus(task.id, types.TaskStatus(state=state, error="it is bad" * (image == "bad")))


@pytest.fixture
def swarm(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> Iterator[Swarm]:
    with ServedApi(tmp_path / "control.sock", lambda _: SilentAgent()) as served:
        made = Swarm(served, tmp_path, capsys)
        work = served.run(made.start())
        yield made
        served.run(cancel_and_wait(work))


def compose(mount: str = "data:/data", volumes: str = "data: , date: ", service: str = "db") -> str:
    return f"services: {{{service}: {{image: 'db:1', volumes: ['{mount}'], deploy: {QUICK}}}}}\nvolumes: {{{volumes}}}"
