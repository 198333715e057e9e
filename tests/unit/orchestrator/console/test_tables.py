"""The pages of releases, domains and the audit log."""

import re

from swarm.basics.clock import timestamp
from swarm.v1 import control_pb2 as control
from swarm.v1 import stacks_pb2 as stacks
from swarm.v1.audit_pb2 import Actor, AuditRecord
from swarm.v1.overview_pb2 import ListAuditResponse
from swarm.v1.teams_pb2 import TeamSpec

from orchestrator.console.curve import Curves
from orchestrator.console.pages.audit import audit_page
from orchestrator.console.pages.domains import domains_page
from orchestrator.console.pages.stack import stack_page
from orchestrator.console.reading import StackDetails
from orchestrator.console.rights import ADMIN, VIEWER, Rights
from tests.support.console.pages import NOW, words_in


def test_a_rollback_is_offered_for_releases_that_served_to_users_who_deploy() -> None:
    history = control.GetStackResponse()
    history.releases.add(number=3, state=stacks.RELEASE_STATE_SERVED)
    history.releases.add(number=2, state=stacks.RELEASE_STATE_FAILED)
    history.releases.add(number=1, state=stacks.RELEASE_STATE_SERVED)

    def offered(rights: Rights) -> list[str]:
        page = stack_page(StackDetails(NOW, "shop", (), history, Curves(900, {}), rights), None)
        return re.findall(r'name="number" value="(.)"', page.html())

    teams = frozenset({"shop", "blog"})
    assert offered(ADMIN) == offered(Rights(teams=teams, deploys=(TeamSpec(name="shop"),))) == ["1"]
    assert offered(VIEWER) == offered(Rights(teams=teams, deploys=(TeamSpec(name="blog"),))) == []
    history.drift.append("web")
    assert offered(ADMIN) == ["3", "1"]


def test_a_stack_shows_its_drift_and_the_warnings_of_its_last_release() -> None:
    releases = [stacks.Release(number=2, warnings=["new"]), stacks.Release(number=1, warnings=["old"])]
    history = control.GetStackResponse(releases=releases, drift=["web"])
    page = stack_page(StackDetails(NOW, "shop", (), history, Curves(900, {}), ADMIN), None)
    assert words_in(page.regions()["warnings"].html()) == "Release #2 warned: new Changed since the last release: web"


def test_domains_show_the_state_of_their_certificates() -> None:
    expiry = timestamp(NOW + 3 * 86400)
    routes = [
        control.RouteSummary(name="a.test", issuer="secret own", state="expiring", expires_at=expiry),
        control.RouteSummary(name="b.test", issuer="ca.test", state="failing", problem="was <refused>"),
    ]
    assert words_in(domains_page(routes, None, ADMIN, NOW).html()).endswith(
        "a.test expiring secret own in 3 days b.test failing ca.test Renew… the certificate was &lt;refused&gt;"
    )
    assert "<form" not in domains_page(routes, None, VIEWER, NOW).html()


def test_the_audit_log_keeps_its_filters_and_shows_text_as_text() -> None:
    text = '"><i>'
    record = AuditRecord(
        number=7, type=text, actor=Actor(user=text, origin=text), action=text, target=text, detail=text
    )
    page = audit_page(ListAuditResponse(records=[record], has_more=True), {"user": text}).html()
    assert "<i>" not in page and 'href="audit?user=%22%3E%3Ci%3E&amp;before=7"' in page
