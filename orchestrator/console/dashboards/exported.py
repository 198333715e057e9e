"""The section of a dashboard with a service's own metrics: a search, a page of charts, and links to the rest. Pure."""

from collections.abc import Iterator

from swarm.v1.dashboards_pb2 import Dashboard
from swarm.v1.overview_pb2 import Finding

from orchestrator.console.chart import Timeline, chart
from orchestrator.console.dashboards.reading import NO_SPLIT, DashboardChoice
from orchestrator.console.markup import Content, Markup, breakable, tag
from orchestrator.console.pages.parts import link_button

TITLE, ID = "Own metrics", "exported"


def exported_parts(
    choice: DashboardChoice, found: Dashboard.Exported, timeline: Timeline, unscraped: Finding | None
) -> Iterator[tuple[str, Markup]]:
    """The parts of the page with a service's own metrics, by the ids of their elements.

    `unscraped` says why Prometheus cannot read the service.
    The form is a part of its own, so that no update discards what the user is typing."""
    if found.total:
        yield "metric-search", _search(choice)
    yield "metric-list", tag("div", _summary(choice, found, unscraped), _prefixes(choice, found), id="metric-list")
    for place, metric in enumerate(found.metrics):
        yield f"metric-{place}", _metric(f"metric-{place}", metric, choice, timeline)
    if found.matching > len(found.metrics):
        yield "metric-pages", _pages(choice, found)


def _search(choice: DashboardChoice) -> Markup:
    kept = {"type": choice.type, "name": choice.name, "span": choice.span}
    return tag(
        "form",
        (tag("input", type="hidden", name=name, value=value) for name, value in kept.items()),
        tag(
            "input",
            type="search",
            name="q",
            value=choice.search,
            placeholder="Name or help text",
            aria_label="Search the metrics",
        ),
        tag("button", "Search"),
        action=f"dashboards#{ID}",
        role="search",
        class_="actions",
        id="metric-search",
    )


def _listed(choice: DashboardChoice, search: str, skip: int = 0) -> str:
    return f"{choice._replace(search=search, skip=skip, splits=()).path()}#{ID}"


def _summary(choice: DashboardChoice, found: Dashboard.Exported, unscraped: Finding | None) -> Markup | None:
    if unscraped and not found.total:
        return tag("span", f"No metrics. The service {unscraped.problem}", class_="note")
    if not found.total:
        text = "No metrics yet. Prometheus finds a new task within a minute."
        return tag("span", text, class_="note") if found.page_size else None  # otherwise a notice says what failed
    shown = f"{found.skipped + 1:,}–{found.skipped + len(found.metrics):,} of {found.matching:,}"
    if not choice.search:
        return tag("span", f"Metrics {shown}", class_="note")
    everything = tag("a", f"Show all {found.total:,}", href=_listed(choice, ""))
    return tag("span", f"Matches {shown}. " if found.matching else "No metric matches. ", everything, class_="note")


def _prefixes(choice: DashboardChoice, found: Dashboard.Exported) -> Iterator[Markup]:
    if found.total > found.page_size:
        for prefix, count in sorted(found.prefixes.items()):
            current = prefix == choice.search and "true"
            yield tag(
                "a",
                f"{prefix.rstrip('_')} ",
                tag("small", f"{count:,}"),
                href=_listed(choice, prefix),
                aria_current=current,
            )


def _pages(choice: DashboardChoice, found: Dashboard.Exported) -> Markup:
    before, after = max(0, found.skipped - found.page_size), found.skipped + len(found.metrics)
    return tag(
        "nav",
        link_button("Previous", _listed(choice, choice.search, before)) if found.skipped else None,
        link_button("Next", _listed(choice, choice.search, after)) if after < found.matching else None,
        class_="actions",
        aria_label="Pages of metrics",
        id="metric-pages",
    )


def _metric(id_: str, metric: Dashboard.Metric, choice: DashboardChoice, timeline: Timeline) -> Markup:
    name = metric.chart.title
    about = tag("p", metric.help, class_="help") if metric.help else None
    below = tag("div", tag("span", f"{metric.meaning}."), _splits(id_, metric, choice), class_="meaning")
    if metric.chart.lines:
        return chart(id_, metric.chart, timeline, about, below)
    title = tag("strong", tag("a", breakable(name), href=_listed(choice, name)))
    return tag("figure", tag("figcaption", title, about), below, id=id_, class_="chart blank")


def _splits(id_: str, metric: Dashboard.Metric, choice: DashboardChoice) -> Content:
    def link(label: str) -> Markup:
        splits = {**dict(choice.splits), metric.chart.title: label or NO_SPLIT}
        path = choice._replace(splits=tuple(splits.items())).path()
        return tag("a", label or "nothing", href=f"{path}#{id_}", aria_current=label == metric.split and "true")

    return tag("span", "Split by", map(link, ("", *metric.labels)), class_="splits") if metric.labels else None
