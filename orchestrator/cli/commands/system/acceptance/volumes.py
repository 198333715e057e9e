"""The checks of volumes: a copy, a move, and a backup with its restore. Each reads back what a container has written."""

import asyncio
import secrets
from collections.abc import AsyncIterator
from typing import Any

from swarm.basics.packing import unpacked
from swarm.specs.scheduling.constraints import MAX_CONSTRAINTS
from swarm.v1 import control_pb2 as control
from swarm.v1.types_pb2 import BackupPlan, Node, Volume

from orchestrator.cli.commands.system.acceptance.results import Check, Problem
from orchestrator.cli.commands.system.acceptance.trial import TRANSFER, Trial

BACKED_UP = "backup"  # the name of that volume in the stack
_ADVICE = "first mend what `host` says of their rsync or disks. Otherwise open TCP port 7946 between these hosts"


async def check_copy_and_move(trial: Trial, source: Node, target: Node) -> None:
    data = Data(trial, "data", source)
    if await trial.check(Check.COPY, None, data.copy(target), _ADVICE):
        await trial.check(Check.MOVE, None, data.move(target), _ADVICE)


class Data:
    """A volume, and a service of the same name that uses it."""

    def __init__(self, trial: Trial, name: str, node: Node) -> None:
        self._trial, self._name, self._node = trial, name, node
        self._full_name, self._content = f"{trial.name}_{name}", secrets.token_hex(16)

    async def copy(self, target: Node) -> None:
        trial = self._trial
        await self._write(self._content)
        # Constraints cannot say "one of these two". In a very large swarm, another node may get the copy.
        others = [f"node.id!={node.id}" for node in trial.plan.all_nodes if node.id not in (self._node.id, target.id)]
        await self._deploy({"x-copies": 1}, placement={"constraints": others[:MAX_CONSTRAINTS]})
        way = f"from {trial.plan.label(self._node)} to {trial.plan.label(target)}"

        async def made() -> Any:
            request = control.ListVolumesRequest(filters=[control.Filter(key="name", value=self._full_name)])
            for volume in (await trial.call(lambda stub: stub.ListVolumes, request)).volumes:
                if volume.copies and volume.copies[0].contents_at.seconds:
                    return volume.copies[0]
            source = (await trial.call(lambda stub: stub.GetNode, control.GetRequest(reference=self._node.id))).node
            reasons = [held.problem for held in source.description.volumes if held.name == self._full_name]
            problem = f"a volume was not copied {way} within {trial.timeout:g} s"
            raise Problem(": ".join([problem, *filter(None, reasons)]))

        copy = await trial.until(made)

        async def requests() -> AsyncIterator[control.VolumeTransfer]:
            start = control.VolumeTransfer.Start(name=self._full_name, node=copy.node_id, copy_at=copy.contents_at)
            yield control.VolumeTransfer(start=start)

        archive = b"".join([each.data async for each in trial.stream(lambda stub: stub.TransferVolume, requests())])
        if self._content.encode() not in archive:
            raise Problem(f"the copy on {copy.node_name} lacks the volume's data")

    async def move(self, target: Node) -> None:
        trial, request = self._trial, control.MoveServiceRequest(reference=self._full_name, node=target.id)
        try:
            await trial.until(lambda: trial.call(lambda stub: stub.MoveService, request))  # an update may still run
            await self._verify(target)
        except Problem as problem:
            raise Problem(f"a service did not move from {trial.plan.label(self._node)}; {problem}") from problem

    async def back_up_and_restore(self, plan: BackupPlan) -> None:
        trial = self._trial
        await self._write(self._content)
        await self._deploy({"x-backups": {"to": plan.target, "secret": plan.secret}})  # the first one starts at once

        async def attempted() -> Any:
            request = control.GetRequest(kind="volume", reference=self._full_name)
            volume: Any = unpacked((await trial.call(lambda stub: stub.GetObject, request)).object)
            if not (volume.backup.problem or volume.backup.HasField("contents_at")):
                raise Problem(f"{trial.plan.label(self._node)} did not finish the backup in time")
            return volume

        volume = await trial.until(attempted, TRANSFER)
        if volume.backup.problem:
            raise Problem(f"{trial.plan.label(self._node)} made no backup: {volume.backup.problem}")
        await self._write("overwritten")
        await self._deploy({}, replicas=0)
        await self._restore(volume)
        await self._deploy({})
        await self._verify(self._node)

    async def _restore(self, volume: Volume) -> None:
        trial, name, is_ready = self._trial, self._full_name, asyncio.Event()
        listed = await trial.call(lambda stub: stub.ListBackups, control.ListBackupsRequest(volume=name), TRANSFER)
        if not listed.backups:
            raise Problem("the target does not list the backup that it has just taken")
        start = control.VolumeTransfer.Start(name=name, restore=True, staged=True, backup_id=listed.backups[0].id)

        async def requests() -> AsyncIterator[control.VolumeTransfer]:
            yield control.VolumeTransfer(start=start)
            await is_ready.wait()
            yield control.VolumeTransfer(proceed=volume)

        async for response in trial.stream(lambda stub: stub.TransferVolume, requests(), TRANSFER):
            if response.ready:
                is_ready.set()

    async def _deploy(self, volume: dict[str, Any], **deploy: Any) -> None:
        service = self._trial.service(self._node, volumes=[f"{self._name}:/data"], deploy={"replicas": 1, **deploy})
        await self._trial.deploy({self._name: service}, volumes={self._name: volume})

    async def _write(self, content: str) -> None:
        await self._deploy({})
        task = await self._trial.running(self._name, self._node)
        problem = f"a volume on {self._trial.plan.label(self._node)} takes no write"
        await self._trial.expect(task, f"echo {content} >/data/file; cat /data/file", content, problem)

    async def _verify(self, node: Node) -> None:
        task = await self._trial.running(self._name, node)
        problem = f"the volume on {self._trial.plan.label(node)} lacks its data"
        await self._trial.expect(task, "cat /data/file", self._content, problem)
