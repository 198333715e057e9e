"""The settings of a service, as `service inspect --pretty` shows them to the same user. Pure.

They have a page of their own, so that variables appear only when the user asks for them.
"""

from collections.abc import Mapping

from swarm.specs.effective import effective_spec
from swarm.specs.syntax.setting import Section
from swarm.v1.control_pb2 import ServiceSummary
from swarm.v1.types_pb2 import ServiceSpec

from orchestrator.console.markup import Markup, Page, tag
from orchestrator.console.pages.parts import above, block, facts, heading
from orchestrator.console.paths import service_path
from orchestrator.wording.settings import sections_of

ENVIRONMENT = "Env"  # `inspect` puts all variables on one line
FIRST = ("Container", "Limits", "")  # the titles of the sections that users look for most


def settings_page(summary: ServiceSummary, network_names: Mapping[str, str]) -> Page:
    spec = effective_spec(summary)
    title = f"Settings of {spec.name}"
    general, *others = sections_of(spec)
    others.sort(key=lambda section: section.title not in FIRST)
    cards = (
        _card("General", general, spec, network_names),
        *(_card(each.title or "Other", each, spec, network_names) for each in others),
    )
    return Page(
        title, (heading((above((spec.name, service_path(spec.name))), tag("h1", title))), block("settings", cards))
    )


def _card(title: str, section: Section, spec: ServiceSpec, network_names: Mapping[str, str]) -> Markup | None:
    lines: list[tuple[str, str]] = []
    for name, text in section.lines(spec, network_names):
        lines += [(name, each) for each in spec.task.container.env] if name == ENVIRONMENT else [(name, text)]
    return tag("section", tag("h2", title), facts(lines)) if lines else None
