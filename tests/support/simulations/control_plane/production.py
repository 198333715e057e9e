"""A world with all features on: a followed shop with rehearsals, a database and autoscaling, a second stack, and customers.

The leader runs its own loops for releases, sources, clones and autoscaling. The stand-ins are as unhelpful as real programs:

* All start slowly, and the database converts its files before it listens (see `databases`).
* The shop, its migration and its check are content with an empty database.
* After the migration `drops-column`, the front page still works. Only orders and the check fail.
* The web server `no-page` answers with 404.
"""

from collections import defaultdict
from copy import deepcopy
from dataclasses import dataclass, field
from unittest.mock import Mock

from swarm.v1 import types_pb2 as types
from swarm.v1.node_pb2 import CloneVolumesRequest, CloneVolumesResponse
from swarm.v1.stacks_pb2 import ReleaseCheck, ReleasePolicy

from orchestrator.core.store import Decision
from orchestrator.features.delivery.clones.keeping import OnProgress
from orchestrator.stacks.model import Stack
from tests.soak.facts import Probe, Problem, Reading, Span, Write
from tests.support.simulations.control_plane.clones import CloneWorld, with_database
from tests.support.simulations.control_plane.databases import DataWorld, service, writable_volumes
from tests.support.simulations.control_plane.health import findings_of
from tests.support.simulations.control_plane.meters import Meters
from tests.support.simulations.control_plane.repository import Repository
from tests.support.simulations.control_plane.stacks import version_of
from tests.support.simulations.control_plane.world import Agent

START = 4.0  # seconds


@dataclass(frozen=True)
class Commit:
    version: str
    web: str = "good"
    migrate: str = "good"
    database: int = 1
    volume: str = "shop_data"

    def stack(self) -> Stack:
        stack = with_database(self.version, web=self.web, migrate=self.migrate)
        stack.policy = ReleasePolicy(rehearse=True, checks=[ReleaseCheck(service="web", command=["check"])])
        migrate, web, _, database = stack.services
        migrate.depends_on.add(service=database.name)
        web.autoscale.max_replicas, web.autoscale.requests = 5, 50
        web.task.reservations.memory_bytes = 1 << 30
        database.task.container.image = f"db:{self.database}"
        database.task.container.mounts[0].source = self.volume
        return stack


def blog(version: str, image: str = "good") -> Stack:
    return Stack("blog", services=[service("blog", "web", image, version)])


@dataclass
class Table:
    rows: set[str] = field(default_factory=set)
    has_column: bool = True


class ProductionWorld(CloneWorld, DataWorld):
    def __init__(self, seed: int, first: Commit) -> None:
        self.tables: dict[tuple[str, str], Table] = defaultdict(Table)  # by node and volume
        self.orders: list[Probe] = []
        self.confirmed: list[Write] = []
        self.readings: list[Reading] = []
        super().__init__(seed)
        self.rules = self.deliveries = Mock()  # other simulations check each entry of the log
        self.may_interrupt = True  # the migrations of clones that are removed
        self.slow_images = dict.fromkeys(("good", "no-page", *(f"db:{number}" for number in range(10))), START)
        self.meters = self.leader.meters = Meters(load=1)
        self.deploy(first.stack())
        self.deploy(blog(first.version))
        self.finish()
        self.git = Repository(self)
        self.git.push(first.stack())
        self.run(10)
        self._of_model = {each.kind for each in findings_of(self)}  # it has no proxies, for example
        self._order()
        self._read_status()

    def answering(self, name: str) -> list[types.Task]:
        """The tasks of the service that get requests and respond."""
        found = self.snapshot.services.by_name(name)
        alive = {id_ for agent in self.agents.values() if agent.reachable for id_ in agent.running}
        return [task for task in (self.serving(found.id) if found else ()) if task.id in alive]

    def versions_of(self, *names: str) -> set[str]:
        return {version_of(self._spec(task)) for name in names for task in self.answering(name)}

    def table_of(self, stack: str) -> Table | None:
        """None while the stack's database does not respond."""
        for task in self.answering(f"{stack}_db"):
            return self.tables[task.node_id, min(writable_volumes(self._spec(task)))]
        return None

    def problems(self) -> list[Problem]:
        found = [each for each in findings_of(self) if not each.note and each.kind not in self._of_model]
        return [Problem(each.type, each.name, each.kind, each.problem, each.advice) for each in found]

    def _page(self, task: types.Task) -> int:
        if self.image_of(task) == "no-page":
            return 404
        return 200 if self.table_of(_stack_of(task)) else 500

    def _order(self) -> None:
        statuses, table = {self._page(task) for task in self.answering("shop_web")}, self.table_of("shop")
        error = "" if statuses == {200} and table.has_column else f"at {self.now:.0f}: {statuses}"
        self.orders.append(Probe(self.now, self.now, error))
        if not error:
            table.rows.add(name := str(len(self.orders)))
            self.confirmed.append(Write(name, Span(self.now, self.now)))
        self.after(0.5, self._order)

    def _read_status(self) -> None:
        self.readings.append(Reading(Span(self.now, self.now), self.problems()))
        self.after(5.0, self._read_status)

    def decide(self) -> Decision:
        """Other simulations compare each decision with that of a fresh core, which would double the time."""
        return self.core.decide(self.snapshot, self.now, self.now)

    def _convert(self, agent: Agent, task: types.Task, version: int, volume: str) -> None:
        self.may_downgrade = _stack_of(task) != "shop"  # a rehearsal tries the way back
        super()._convert(agent, task, version, volume)

    def job_completes(self, agent: Agent, task: types.Task) -> None:
        if task.id not in agent.running or task.id not in self.snapshot.tasks:
            return
        container, table = self._spec(task).task.container, self.table_of(_stack_of(task))
        if table is None:  # it waits for its connection
            self.after(1.0, lambda: self.job_completes(agent, task))
        elif "check" in (*container.command, *container.args) and not table.has_column:
            self.container_ends(agent, task.id)
        else:
            table.has_column &= container.image != "drops-column"
            super().job_completes(agent, task)

    async def ask_route(self, node: types.Node, task_id: str, check: types.RouteCheck) -> int:
        await self._reach(node)
        task = self.snapshot.tasks.get(task_id)
        return self._page(task) if task and task_id in self.containers() else 0

    async def clone(
        self, node: types.Node, request: CloneVolumesRequest, on_progress: OnProgress
    ) -> CloneVolumesResponse:
        for each in request.volumes:
            self.tables[node.id, each.name] = deepcopy(self.tables[node.id, each.source])
            self.formats[each.name] = self.formats[each.source]
        return await super().clone(node, request, on_progress)


def _stack_of(task: types.Task) -> str:
    return task.service_name.partition("_")[0]
