"""A world with several stacks whose services have data. It fails at once if a release harms that data.

* The image `db:N` listens on the world's `port`, a standard one that the seed draws. It converts its volume to format N as
  soon as it starts, and cannot read a higher one. `db:0` exits without a change.
  `db:N-broken` converts and exits. `db:N-reached` also confirms a write first.
  `db:N-brief` opens its port for a moment, but answers nobody.
  `db:N-adding` only adds files, confirms a write, and exits. Other images only add files too.
* Agents report what a new version did to its files, and restore snapshots. `agent.tasks.data` decides that.
* A service with the variable PASSWORD exits soon if that is not the world's password.
* The image `slow` crashes after 20 s.
"""

from collections import Counter
from random import Random
from typing import Any

from swarm.basics.clock import timestamp
from swarm.basics.names import STACK_LABEL
from swarm.v1 import stacks_pb2 as stacks
from swarm.v1 import types_pb2 as types

from agent.tasks.events import Exited, Report
from agent.tasks.machine import exit_report, is_final
from orchestrator.core.services.watching import WATCH_PERIOD
from orchestrator.stacks.model import Stack
from tests.support.simulations.control_plane.reports import STOPPED, compares_files, reported_outcome
from tests.support.simulations.control_plane.stacks import StackWorld
from tests.support.simulations.control_plane.world import Agent
from tests.support.simulations.volumes.ordinary.drawing import PATHS
from tests.support.simulations.volumes.ordinary.table import STANDARD_PORTS

UNREADABLE = exit_report(Exited(1, "cannot read the files"))


def writable_volumes(spec: types.ServiceSpec) -> set[str]:
    mounts = spec.task.container.mounts
    return {each.source for each in mounts if each.type == types.MOUNT_TYPE_VOLUME and not each.read_only}


def service(stack: str, key: str, image: str, version: str = "", *, volume: str = "") -> types.ServiceSpec:
    spec = types.ServiceSpec(name=f"{stack}_{key}", labels={STACK_LABEL: stack})
    spec.mode.replicated.replicas = 1
    spec.task.container.image = image
    spec.task.container.env.append(f"VERSION={version}")
    if volume:
        target = Random(stack).choice(PATHS)
        spec.task.container.mounts.add(type=types.MOUNT_TYPE_VOLUME, source=f"{stack}_{volume}", target=target)
        spec.task.placement.constraints.append("node.hostname==n1")
    return spec


def forum(version: str, name: str = "shop", *, db: str = "db:1", key: str = "db", **images: str) -> Stack:
    """A database under the name `key`, a migration, an application with uploads, and a worker that waits for nothing."""
    images = dict.fromkeys(("migrate", "web", "worker"), "good") | images
    migrate, worker = (service(name, each, images[each], version) for each in ("migrate", "worker"))
    migrate.mode.replicated_job.total_completions = 1
    migrate.depends_on.add(service=f"{name}_{key}")
    web = service(name, "web", images["web"], version, volume="uploads")
    web.routes.add(domain=f"{name}.test", port=80)
    web.depends_on.add(service=migrate.name, condition=types.DEPENDENCY_CONDITION_COMPLETED)
    return Stack(name, services=[service(name, key, db, volume="data"), migrate, web, worker])


def only(*specs: types.ServiceSpec) -> Stack:
    return Stack("shop", services=list(specs))


class DataWorld(StackWorld):
    def __init__(self, seed: int, **options: Any) -> None:
        self.formats: Counter[str] = Counter()  # by volume
        self.formats_before: dict[str, tuple[str, int]] = {}  # by task: its volume, and the format at its start
        self.port = Random(f"port of {seed}").choice(STANDARD_PORTS)
        self.reports_outcomes = True
        self.may_downgrade = False  # a user has asked for it
        self.may_interrupt = False
        self.password = "old"
        self.undelivered_until = 0.0  # no image arrives before
        self.failing_steps_until = 0.0
        super().__init__(seed, **options)
        self.crashing_images["slow"] = WATCH_PERIOD + 10  # its release has ended by then

    def release_of(self, stack: Stack, *, prune: bool = True) -> stacks.Release:
        """Deploys, waits, and returns the release as it has ended."""
        submitted = self.deploy(stack, prune=prune)
        self.finish()
        return self.snapshot.releases.get(submitted.id) or submitted

    def running(self, name: str) -> list[tuple[str, str]]:
        """The image and version of each serving task."""
        found = self.snapshot.services.by_name(name)
        specs = (self._spec(task).task.container for task in (self.serving(found.id) if found else ()))
        return [(each.image, each.env[0].removeprefix("VERSION=")) for each in specs]

    def _spec(self, task: types.Task) -> types.ServiceSpec:
        return self.snapshot.revisions[task.revision_id].spec

    def _advance(self, agent: Agent, task: types.Task, following: types.TaskState.ValueType) -> None:
        spec = self._spec(task)
        image, volumes = spec.task.container.image, writable_volumes(spec)
        if following == types.TASK_STATE_READY and self.now < self.undelivered_until:
            self._reject(agent, task, types.TASK_CAUSE_IMAGE_UNDELIVERED)
            return
        if following == types.TASK_STATE_STARTING and spec.task.pre_start and self.now < self.failing_steps_until:
            self._reject(agent, task, types.TASK_CAUSE_STEP_FAILED)
            return
        if following == types.TASK_STATE_STARTING:
            writers = [self.snapshot.tasks[id_] for id_ in agent.running if id_ in self.snapshot.tasks]
            second = [each.service_name for each in writers if volumes & writable_volumes(self._spec(each))]
            assert not second or "SHARED=1" in spec.task.container.env, f"{spec.name} starts beside {second}"
        if following >= types.TASK_STATE_STARTING and image.startswith("db:"):
            version, _, fault = image.removeprefix("db:").partition("-")
            if following == types.TASK_STATE_STARTING:
                self._convert(agent, task, int(version), *volumes)
            elif fault == "brief":
                super()._advance(agent, task, following)
                self.after(1.0, lambda: self.container_ends(agent, task.id))
            elif fault or not 0 < int(version) == self.formats[min(volumes)]:
                self._end(agent, task.id, UNREADABLE)
            else:
                super()._advance(agent, task, following)
                self.after(0.25, lambda: self._report_port(agent, task.id))
            return
        super()._advance(agent, task, following)
        passwords = [text for text in spec.task.container.env if text.startswith("PASSWORD=")]
        if following == types.TASK_STATE_RUNNING and passwords not in ([], [f"PASSWORD={self.password}"]):
            self.after(0.5, lambda: self.container_ends(agent, task.id))

    def _convert(self, agent: Agent, task: types.Task, version: int, volume: str) -> None:
        is_older = 0 < version < self.formats[volume]
        assert not is_older or self.may_downgrade, (
            f"db:{version} gets {volume}, which has format {self.formats[volume]}"
        )
        self.formats_before[task.id] = volume, self.formats[volume]
        self.formats[volume] = max(version, self.formats[volume])
        super()._advance(agent, task, types.TASK_STATE_STARTING)

    def report(self, agent: Agent, task_id: str, status: types.TaskStatus) -> None:
        if (task := self.snapshot.tasks.get(task_id)) and task.upgrade.is_undeclared and self.reports_outcomes:
            volume, before = self.formats_before.get(task_id, ("", 0))
            has_looked = status.state == types.TASK_STATE_RUNNING or (is_final(status.state) and compares_files(status))
            status.has_only_added = has_looked and self.formats[volume] == before
        if status.state >= types.TASK_STATE_COMPLETE and (before := self.formats_before.pop(task_id, None)):
            status.container.exit_code = status.container.exit_code or 1
            if task is not None and task.HasField("upgrade") and self.reports_outcomes:
                status.data = self._conclude(task, status, *before)
        super().report(agent, task_id, status)

    def _conclude(self, task: types.Task, status: types.TaskStatus, volume: str, before: int) -> Any:
        fault = self._spec(task).task.container.image.partition("-")[2]
        is_reached = fault in ("reached", "adding") or (status.HasField("running_since") and fault != "brief")
        has_changed = is_reached or self.formats[volume] != before
        outcome = reported_outcome(task, status, has_changed=has_changed, is_undoable=not is_reached)
        if outcome == types.DATA_OUTCOME_RESTORED:
            self.formats[volume] = before
        return outcome

    def _report_port(self, agent: Agent, task_id: str) -> None:
        if task_id in agent.running:
            agent.tasks[task_id].open_ports[:] = [self.port]
            self.report(agent, task_id, agent.tasks[task_id])

    def _reject(self, agent: Agent, task: types.Task, cause: types.TaskCause.ValueType) -> None:
        status = types.TaskStatus(state=types.TASK_STATE_REJECTED, at=timestamp(self.now), error="not now", cause=cause)
        agent.tasks[task.id] = status
        self.report(agent, task.id, status)

    def _end(self, agent: Agent, task_id: str, ending: Report) -> None:
        task = self.snapshot.tasks.get(task_id)
        is_stopped = ending is STOPPED and task_id in agent.running
        if is_stopped and task is not None and task.run and not self.recently_back(agent.node_id):
            is_done = self.completions[task.service_id, task.run, task.slot]  # on a node that counted as lost
            assert self.may_interrupt or is_done, f"the migration {task.service_name} is stopped halfway"
        super()._end(agent, task_id, ending)
