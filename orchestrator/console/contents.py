"""Which page is at which path, and what it reads. Its functions block."""

from collections.abc import Callable, Mapping
from contextlib import closing
from functools import lru_cache
from typing import TYPE_CHECKING

from swarm.basics.errors import NotFound
from swarm.v1.monitoring_pb2 import UsageHistory

from orchestrator.client.image_users import read_image_users
from orchestrator.client.objects import network_names
from orchestrator.client.teams import list_teams
from orchestrator.console.cache import BackgroundCache
from orchestrator.console.dashboards.page import dashboard_page
from orchestrator.console.dashboards.reading import DashboardChoice, DashboardReader
from orchestrator.console.inventory import DISK_PERIOD, VOLUMES_PERIOD, read_disk, read_files, read_stacks, read_volumes
from orchestrator.console.log_search import subject_of
from orchestrator.console.markup import Page
from orchestrator.console.pages.audit import audit_page
from orchestrator.console.pages.domains import domains_page
from orchestrator.console.pages.events import events_page, was_removed
from orchestrator.console.pages.inventory import files_page, images_page, stacks_page, volumes_page
from orchestrator.console.pages.logs import logs_page
from orchestrator.console.pages.node import node_page
from orchestrator.console.pages.overview import findings_page, overview
from orchestrator.console.pages.release import release_page
from orchestrator.console.pages.service import service_page
from orchestrator.console.pages.settings import settings_page
from orchestrator.console.pages.stack import stack_page
from orchestrator.console.pages.teams import team_page, teams_page
from orchestrator.console.pages.terminal import terminal_page
from orchestrator.console.pages.users import user_page, users_page
from orchestrator.console.paths import number_in, service_path, stack_path
from orchestrator.console.people import read_team, read_teams, read_user, read_users
from orchestrator.console.reading import (
    AUDIT_FILTERS,
    CurveReader,
    Managers,
    read_audit,
    read_cluster,
    read_findings,
    read_health,
    read_node,
    read_release,
    read_routes,
    read_service,
    read_stack,
    read_summary,
    read_task,
)
from orchestrator.console.refusals import Refused
from orchestrator.console.traffic import PERIOD as TRAFFIC_PERIOD
from orchestrator.console.traffic import read_traffic
from orchestrator.console.usage import PERIOD as USAGE_PERIOD
from orchestrator.console.usage import Usage, measure, read_history

if TYPE_CHECKING:
    from orchestrator.client.session import Session

MAX_HISTORIES = 16  # services and nodes whose figures are kept


class Shared:
    """What all pages of one user share, because reading it takes long. `start` runs a function in another thread."""

    def __init__(self, connect: Callable[[], Session], start: Callable[[Callable[[], None]], object]) -> None:
        self._connect, self._start = connect, start
        self._version = object()
        self.curves = CurveReader()
        self.dashboards = DashboardReader()
        self.usage = self._cached(lambda session: measure(session.inside()), USAGE_PERIOD)
        self.volumes = self._cached(lambda session: read_volumes(session.control()), VOLUMES_PERIOD)
        self.volume_sizes = self._cached(lambda session: read_volumes(session.control(), sizes=True), DISK_PERIOD)
        self.disk = self._cached(lambda session: read_disk(session.system()), DISK_PERIOD)
        self.traffic = self._cached(lambda session: read_traffic(session.overview()), TRAFFIC_PERIOD)
        self.history = lru_cache(MAX_HISTORIES)(self._history)

    def version(self) -> object:
        """A value that differs after each change of the shared values."""
        self.traffic.latest()  # is due more often than pages are rendered
        return self._version

    def _history(self, service_id: str = "", node: str = "") -> BackgroundCache[UsageHistory]:
        return self._cached(lambda session: read_history(session, service_id, node), USAGE_PERIOD)

    def _cached[T](self, read: Callable[[Session], T], period: float) -> BackgroundCache[T]:
        def connected() -> T:
            with closing(self._connect()) as session:
                return read(session)

        def changed() -> None:
            self._version = object()

        return BackgroundCache(connected, self._start, period, on_change=changed)


def page_at(path: str, query: Mapping[str, str], managers: Managers, shared: Shared, now: float) -> Page:
    """Reads and builds the page at a path. Raises NotFound, and the managers' errors."""
    name, of, rights = query.get("name", ""), query.get("of", ""), managers.rights
    control = managers.control

    def usage() -> Usage:
        return shared.usage.latest() or Usage()

    def service() -> Page:
        details = read_service(managers, name, usage(), now)
        history = shared.history(details.summary.service.id).latest()
        return service_page(details, shared.traffic.latest(), history, query.get("span", ""))

    def dashboard() -> Page:
        choice = DashboardChoice.of(query)
        found = shared.dashboards.read(managers.overview, choice, now)
        return dashboard_page(choice, found, read_findings(managers), rights)

    def node() -> Page:
        details = read_node(managers, name, usage())
        return node_page(details, shared.history(node=details.node.id).latest(), query.get("span", ""), now)

    def logs() -> Page:
        if stack := query.get("stack"):
            return logs_page(query, stack, (f"Stack {stack}", stack_path(stack)), now)
        subject, owner = subject_of(control, of)
        return logs_page(query, subject, (owner, service_path(owner)) if owner else None, now)

    def audit() -> Page:
        wanted = {key: value for key in AUDIT_FILTERS if (value := query.get(key, "").strip())}
        return audit_page(read_audit(managers, wanted, number_in(query, "before")), wanted)

    pages: dict[str, Callable[[], Page]] = {
        "": lambda: overview(
            read_cluster(managers, shared.curves, usage(), now), query.get("q", ""), shared.traffic.latest()
        ),
        "dashboards": dashboard,
        "findings": lambda: findings_page(read_findings(managers), managers.rights),
        "service": service,
        "settings": lambda: settings_page(read_summary(control, name), network_names(control)),
        "node": node,
        "stacks": lambda: stacks_page(read_stacks(control), read_health(managers), list_teams(control)),
        "release": lambda: release_page(read_release(control, name, number_in(query, "number"))),
        "stack": lambda: stack_page(read_stack(managers, name, shared.curves, now), shared.traffic.latest()),
        "domains": lambda: domains_page(read_routes(control), shared.traffic.latest(), rights, now),
        "volumes": lambda: volumes_page(shared.volumes.aged(), shared.volume_sizes.aged(), now),
        "secrets": lambda: files_page("secret", read_files(control, "secret"), rights, now),
        "configs": lambda: files_page("config", read_files(control, "config"), rights, now),
        "images": lambda: images_page(shared.disk.aged(), read_image_users(control)),
        "teams": lambda: teams_page(read_teams(managers)),
        "team": lambda: team_page(read_team(managers, name, shared.curves, now), shared.traffic.latest()),
        "users": lambda: users_page(read_users(managers, now)),
        "user": lambda: user_page(*read_user(managers, name), read_users(managers, now)),
        "logs": logs,
        "events": lambda: events_page(of, is_removed=bool(of) and was_removed(managers, of, now)),
        "audit": audit,
        "terminal": lambda: terminal_page(read_task(control, of)),
    }
    if path not in pages:
        raise NotFound(f"there is no page {path!r}")
    if not rights.may_open(path):
        raise Refused(f"you may not open the page {path!r}; ask an administrator", "page", path)
    return pages[path]()
