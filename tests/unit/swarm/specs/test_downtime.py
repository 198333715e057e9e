"""The route options for planned downtime, and what proxies learn about a service."""

import pytest
from swarm.basics.errors import InvalidArgument
from swarm.rules.routing import routed_service
from swarm.specs.https.routes import parse_route, show_route
from swarm.specs.https.secrets import MAX_PAGE, check_contents
from swarm.specs.services import new_spec
from swarm.specs.syntax.setting import SettingContext
from swarm.v1.types_pb2 import FileSpec, RestoreStop, Service


def test_the_options_come_back_as_text() -> None:
    route = parse_route("a.test,maintenance,page=down,hold=90s")
    assert (route.maintenance, route.page.name, route.hold.seconds) == (True, "down", 90)
    assert parse_route(show_route(route)) == route


@pytest.mark.parametrize("options", ["hold=0s", "hold=9s", "hold=10500ms", "hold=6m", "redirect=b.test,maintenance"])
def test_options_that_would_have_no_effect_are_refused(options: str) -> None:
    with pytest.raises(InvalidArgument, match=r"hold|maintenance"):
        parse_route(f"a.test,{options}")


def test_maintenance_needs_a_domain() -> None:
    with pytest.raises(InvalidArgument, match="has none"):
        new_spec("x", [], {"maintenance": True}, SettingContext())


@pytest.mark.parametrize("data", [b"sesame", b"<html>sesame\xff", b"<html>sesame".ljust(MAX_PAGE + 1)], ids=len)
def test_a_wrong_page_is_refused_without_quoting_it(data: bytes) -> None:
    with pytest.raises(InvalidArgument, match="page") as caught:
        check_contents([parse_route("a.test,page=p")], {"p": FileSpec(data=data)})
    assert "sesame" not in str(caught.value)


def test_requests_are_held_for_a_restore_but_not_after_a_stop() -> None:
    def expects_tasks(replicas: str = "1", *, stopped: bool = False, restore: RestoreStop | None = None) -> bool:
        spec = new_spec("x", [], {"domain": ["a.test,hold=30s"], "replicas": replicas}, SettingContext())
        return routed_service(Service(spec=spec, stopped=stopped, restore_stop=restore), ()).expects_tasks

    restore = RestoreStop(volume="v")
    assert not any((expects_tasks("0"), expects_tasks(stopped=True), expects_tasks(stopped=True, restore=restore)))
    restore.until.seconds = 1
    assert expects_tasks() and expects_tasks(stopped=True, restore=restore)
