"""The URLs of checks, and how the flags of a check replace each other."""

from contextlib import suppress

import h11
import pytest
from hypothesis import given
from hypothesis import strategies as st
from swarm.basics.errors import FailedPrecondition, InvalidArgument
from swarm.rules.feature_levels import OLDEST, SUPPORTED, check_managers
from swarm.specs.containers.health import has_check, parse_check_url
from swarm.specs.services import changed_spec, check_service_spec, new_spec
from swarm.specs.syntax.setting import SettingContext


@pytest.mark.parametrize(
    "text",
    [
        "/up",
        "https://a/",
        "tcp://db:5432",
        "tcp://localhost",
        "grpc://localhost",
        "grpc://localhost/shop.Orders",
        "grpcs://localhost:1",
        "http://a:0",
        "http://a:65536",
        "http://u:p@a",
        "http://a/\n",
    ],
)
def test_a_bad_url_is_refused_with_an_example(text: str) -> None:
    with pytest.raises(InvalidArgument, match=r"--ready-url.*must look like"):
        new_spec("web", (), {"ready-url": text}, SettingContext())


@given(st.text("ab.:19@ \r\n", max_size=4), st.text("/a?#% \r\né", max_size=4))
def test_an_accepted_url_makes_a_valid_request(host: str, path: str) -> None:
    with suppress(InvalidArgument):
        url = parse_check_url(f"http://{host}/{path}", "url")
        h11.Request(method="GET", target=url.target, headers=[("Host", url.host)])


def test_a_check_is_a_url_or_a_command_or_off() -> None:
    context = SettingContext()
    spec = changed_spec(new_spec("web", (), {"ready-cmd": "true"}, context), {"ready-url": "tcp://:1"}, context)
    assert (spec.task.container.readiness.url, spec.task.container.readiness.test) == ("tcp://:1", [])
    assert not has_check(changed_spec(spec, {"no-readycheck": True}, context).task.container.readiness)
    with pytest.raises(InvalidArgument, match="exclude each other"):
        changed_spec(spec, {"health-url": "tcp://:1", "health-cmd": "true"}, context)
    with pytest.raises(InvalidArgument, match="needs a URL"):
        check_service_spec(new_spec("web", (), {"ready-retries": "2"}, context))


def test_a_hook_takes_no_grpc_url() -> None:
    with pytest.raises(InvalidArgument, match=r"must look like http://\S+ or tcp://"):
        check_service_spec(new_spec("web", (), {"pre-stop-url": "grpc://localhost:1"}, SettingContext()))


@pytest.mark.parametrize("flag", ["health-url", "ready-url"])
def test_a_grpc_check_waits_until_all_managers_know_it(flag: str) -> None:
    spec = new_spec("web", (), {flag: "grpc://localhost:50051/shop.Orders"}, SettingContext())
    check_managers(spec, SUPPORTED)
    with pytest.raises(FailedPrecondition, match=r"url with grpc:// cannot be used yet.*upgrade --finish"):
        check_managers(spec, OLDEST)
    check_managers(changed_spec(spec, {flag: "tcp://localhost:50051"}, SettingContext()), OLDEST)
