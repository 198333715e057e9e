"""`swarmctl node drain`. The managers decide what moves; this command follows that until the tasks have stopped,
and names what stays."""

import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import cache, partial
from typing import Annotated

import typer
from swarm.basics.clock import seconds_of
from swarm.basics.errors import DeadlineExceeded, FailedPrecondition, PermissionDenied
from swarm.basics.names import some_of
from swarm.text.advice import swarmctl
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types
from swarm.v1.overview_pb2 import ForecastRequest

from orchestrator.cli.commands.service.move import (
    POLL_INTERVAL,
    home_of,
    note_differences,
    note_holds,
    progress,
    wait_for_services,
)
from orchestrator.cli.formatting import output
from orchestrator.cli.formatting.forecasts import print_forecast
from orchestrator.cli.invocation import Managers, Node, session
from orchestrator.cli.progress.flags import WaitFlags, wait_seconds
from orchestrator.cli.startup.lazy import takes
from orchestrator.client.objects import change_node, get_node, list_services, resolve_self
from orchestrator.wording.departures import Departures

BEGIN_TIMEOUT = 2.0  # seconds that --detach waits to learn the first targets
SETTLE_TIMEOUT = 2.0  # seconds for a successor that only waits for the next round of the managers


@dataclass
class DrainFlags(WaitFlags):
    dry_run: Annotated[
        bool, typer.Option("--dry-run", help="Show what would move, stay or break, and change nothing")
    ] = False


@takes(DrainFlags)
def drain(context: typer.Context, node: Node, *, options: DrainFlags) -> None:
    """Move all tasks and volumes away from a node, and wait for that.

    A task keeps running there until its successor can start. Then it gets its grace period, and the command waits until it has
    stopped. The command names what stays, and exits with 10 if that is data or a task. If the task must stop now, stop its
    service, or shut the host down.
    `swarmctl node update --availability active NODE` ends the drain.
    """
    managers, seconds = session(context).control(), wait_seconds(options)
    request = control.GetRequest(reference=resolve_self(managers, node))
    if options.dry_run:
        print_forecast(session(context).overview(), ForecastRequest(drain=request.reference))
        with suppress(PermissionDenied):  # viewers get only the forecast
            _preview(managers, request, node)
        return
    drained = change_node(managers, node, lambda spec: setattr(spec, "availability", types.AVAILABILITY_DRAIN))
    watch = _Watch(managers, drained, node, options.quiet or options.detach)
    watch.await_beginning()
    note_holds(context, without={each.service for each in watch.tasks if each.why_stays})
    if not options.detach:
        watch.await_end(time.monotonic() + seconds if seconds is not None else float("inf"))
    left = watch.note_staying()
    running = [each for each in watch.tasks if each.why_stays]
    for each in running:
        output.note(f"Keeps running on {node}: {each.name}, because {each.why_stays}")
    if not options.detach:
        stuck = {name for each in watch.departures if each.name not in watch.begun for name in each.services}
        stuck.update(each.service for each in running)
        wait_for_services(managers, watch.services - stuck, seconds, quiet=options.quiet)
    if left or running:
        raise FailedPrecondition(_unfinished(node, left, running))
    output.line(node)


def _unfinished(node: str, data: Sequence[str], tasks: Sequence[control.TaskDeparture]) -> str:
    """Says what the drain has left on the node, and how to continue."""
    facts = [f"runs {some_of([each.name for each in tasks])}"] if tasks else []
    facts += [f"has data: {some_of(data)}. Do not remove or wipe it"] if data else []
    text = f"{node} is drained, but still {' and '.join(facts)}. What can move follows by itself, as soon as it can"
    text += "; `swarmctl status` names the ways to continue"
    if services := sorted({each.service for each in tasks}):
        stop = swarmctl("service stop {}", services)
        text += f". To stop the tasks anyway, shut the host down, or stop their services: {stop}"
    return text


def _preview(managers: Managers, request: control.GetRequest, name: str) -> None:
    """Names the volumes that would move, and those that would stay. The forecast has only what services notice."""
    departures = managers.call(lambda stub: stub.ListDepartures, request).departures
    volumes = Departures(get_node(managers, request.reference), name, departures)
    interruption = volumes.interruption(list_services(managers))
    for sentence in (*volumes.would_move(), *interruption, *volumes.staying("Would stay")):
        output.note(sentence)


@dataclass
class _Watch:
    """Follows the volumes and tasks of a drained node. `name` is the user's word for it."""

    managers: Managers
    node: types.Node
    name: str
    quiet: bool
    departures: Sequence[control.VolumeDeparture] = ()
    tasks: Sequence[control.TaskDeparture] = ()
    stopping: Sequence[control.StoppingTask] = ()
    begun: dict[str, types.Volume] = field(default_factory=dict)  # as each was last seen moving
    services: set[str] = field(default_factory=set)  # of those
    _shown: dict[str, str] = field(default_factory=dict)  # the progress of the moves that are under way
    _announced: set[tuple[str, str]] = field(default_factory=set)  # names of tasks, each with what was said of it
    _stops_due: float = 0.0  # the monotonic time by which the stopping tasks must have stopped

    def await_beginning(self) -> None:
        deadline = time.monotonic() + BEGIN_TIMEOUT
        self._look()
        while self.leaving() and not self.begun and time.monotonic() < deadline:
            time.sleep(POLL_INTERVAL / 5)
            self._look()

    def await_end(self, deadline: float) -> None:
        """Raises DeadlineExceeded, and FailedPrecondition if a user ends the drain, or if a task does not stop."""
        try:
            while leaving := self._awaited():
                self._announce()
                if self.node.spec.availability != types.AVAILABILITY_DRAIN:
                    raise FailedPrecondition(f"the drain of {self.name} was ended before {some_of(leaving)} had left")
                if time.monotonic() > deadline:
                    raise DeadlineExceeded(f"{some_of(leaving)} did not leave {self.name} yet; the drain continues")
                if self.stopping and time.monotonic() > self._stops_due:
                    raise FailedPrecondition(
                        f"{self.name} is drained, but has not stopped {some_of(_names(self.stopping))} within the grace "
                        f"period; `{swarmctl('node ps {}', self.name)}` or the log of its swarmd may say why"
                    )
                time.sleep(POLL_INTERVAL)
                self._look()
        except KeyboardInterrupt:
            end = swarmctl("node update --availability active {}", self.name)
            output.note(f"Stopped waiting; the drain continues. To end it: {end}")
            raise

    def note_staying(self) -> list[str]:
        """Names what stays, except the old contents of this drain's moves. Returns the data that is left behind."""
        volumes = Departures(self.node, self.name, self.departures)
        for sentence in volumes.staying("Stays", self.begun):
            output.note(sentence)
        return volumes.left_behind()

    def leaving(self) -> list[str]:
        return Departures(self.node, self.name, self.departures).leaving()

    def _awaited(self) -> list[str]:
        """The volumes and tasks that are on their way. If the other tasks would stay, it first watches them briefly."""
        deadline = time.monotonic() + SETTLE_TIMEOUT
        while True:
            awaited = [*self.leaving(), *self._replaced_tasks(), *_names(self.stopping)]
            if awaited or not self.tasks or time.monotonic() >= deadline:
                return awaited
            time.sleep(POLL_INTERVAL)
            self._look()

    def _replaced_tasks(self) -> list[str]:
        return [each.name for each in self.tasks if not each.why_stays]

    def _announce(self) -> None:
        """Says once what it waits for. Tasks with the same time limit share a line."""
        waits = [(name, "to leave") for name in self._replaced_tasks()]
        waits += [(each.name, f"to stop ({each.limit})") for each in self.stopping]
        lines: dict[str, list[str]] = {}
        for name, text in waits:
            if (name, text) not in self._announced and not self.quiet:
                lines.setdefault(text, []).append(name)
        self._announced.update(waits)
        for text, names in lines.items():
            output.note(f"Waiting for {some_of(names)} {text}")

    def _follow_stops(self, stopping: Sequence[control.StoppingTask]) -> None:
        """Each change starts the timeout again, because a sidecar begins to stop only after its main task."""
        if _names(stopping) != _names(self.stopping):
            self._stops_due = time.monotonic() + max((seconds_of(each.timeout) for each in stopping), default=0.0)
        if self.stopping and not stopping and self.node.status.state == types.NODE_STATE_DOWN:
            output.note(f"{self.name} is down, so it is unknown whether {some_of(_names(self.stopping))} could finish")
        self.stopping = stopping

    def _look(self) -> None:
        node_of = cache(partial(get_node, self.managers))
        request = control.GetRequest(reference=self.node.id)
        listed = self.managers.call(lambda stub: stub.ListDepartures, request)
        self.departures, self.tasks = listed.departures, listed.tasks
        self.node = node_of(self.node.id)
        self._follow_stops(listed.stopping)
        moving = {each.name: each for each in self.departures if each.HasField("moving")}
        for name in sorted(self._shown.keys() - moving.keys()):
            del self._shown[name]
            if (home := home_of(self.managers, self.begun[name])).node_id != self.node.id:
                note_differences(self.managers, name, home)
        for name, each in moving.items():
            home = each.moving.home
            if home.next_node_id != self.begun.get(name, types.Volume()).home.next_node_id:
                output.line(f"volume {name} → {node_of(home.next_node_id).description.hostname}")
            self.begun[name] = each.moving
            self.services.update(each.services)
            # Hundreds of idle volumes would drown the rest.
            state = progress(node_of, name, home)
            is_news = state != self._shown.get(name) and (each.services or _has_problem(self.node, name))
            if is_news and not self.quiet:
                output.note(f"volume {name}: {state}")
            self._shown[name] = state


def _names(tasks: Sequence[control.StoppingTask]) -> list[str]:
    return [each.name for each in tasks]


def _has_problem(node: types.Node, name: str) -> bool:
    return any(held.name == name and held.problem for held in node.description.volumes)
