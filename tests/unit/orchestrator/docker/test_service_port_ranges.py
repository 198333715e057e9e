"""A long range of published ports is one entry, whichever client wrote it."""

import json
import random

import pytest
from swarm.basics.errors import FailedPrecondition, InvalidArgument
from swarm.rules.feature_levels import OLDEST, check_managers
from swarm.specs.networking.ports import as_ranges, describe, each_port, published
from swarm.specs.services import changed_spec, check_service_spec, new_spec
from swarm.specs.syntax.setting import SettingContext
from swarm.v1 import types_pb2 as types
from swarm.v1.control_pb2 import ServiceSummary

from orchestrator.cli.formatting import docker_objects, docker_rows
from orchestrator.docker.info import NEWEST
from orchestrator.docker.loose import parse
from orchestrator.docker.service_spec import read_spec, shown_spec
from orchestrator.docker.service_updates import updated_spec
from orchestrator.stacks.handover import interim, port_conflicts

RANGE = "10000-20000:10000-20000/udp"


def relay(*ports: str) -> types.ServiceSpec:
    return new_spec("relay", (), {"publish": ports}, SettingContext())


def summary_of(spec: types.ServiceSpec) -> ServiceSummary:
    return ServiceSummary(service=types.Service(spec=spec, published_ports=spec.ports))


def test_a_long_range_is_one_entry() -> None:
    spec = relay("3478:3478", "49152-65535:49152-65535/udp")
    check_service_spec(spec)
    assert [(port.published_port, port.further_ports) for port in spec.ports] == [(3478, 0), (49152, 16383)]
    with pytest.raises(FailedPrecondition, match="further_ports cannot be used yet"):
        check_managers(spec, OLDEST)


def test_ports_that_the_previous_release_accepts_keep_their_form() -> None:
    spec = relay("20000-21023:20000-21023/udp")
    check_managers(spec, OLDEST)
    assert list(spec.ports) == published("20000-21023:20000-21023/udp")
    assert describe(spec.ports) == "*:20000-21023->20000-21023/udp"


def test_flags_remove_and_add_a_part_of_a_range() -> None:
    cut = changed_spec(relay(RANGE), {"publish-rm": ["12000-17999/udp"]}, SettingContext())
    assert describe(cut.ports) == "*:10000-11999->10000-11999/udp, *:18000-20000->18000-20000/udp"
    assert changed_spec(cut, {"publish-add": ["11000-19000:11000-19000/udp"]}, SettingContext()) == relay(RANGE)


@pytest.mark.parametrize("seed", range(20))
def test_ranges_contain_exactly_the_ports_that_were_joined(seed: int) -> None:
    pick = random.Random(seed).choice
    texts = [
        f"{pick(['', '127.0.0.1:'])}{number}:{number + pick([0, 0, 1])}/{pick(['tcp', 'udp'])}"
        for number in (pick(range(1, 20)) for _ in range(100))
    ]
    ports = [port for text in texts for port in published(text)]
    assert sorted(map(str, each_port(as_ranges(ports)))) == sorted(map(str, ports))


@pytest.mark.parametrize(
    ("ports", "message"),
    [
        ((RANGE, "15000:80/udp"), "port 15000/udp is published twice"),
        (("2000-4000:2000-4000",), "2377/tcp is the swarm's own port|2376/tcp is the swarm's own port"),
        (("10000-12000",), "at most 1024 are allowed, but a range like"),
        ((f"[::1]:{RANGE}",), "a range on an IPv6 address has at most 1,024 ports"),
    ],
)
def test_bad_ranges_are_refused(ports: tuple[str, ...], message: str) -> None:
    with pytest.raises(InvalidArgument, match=message):
        check_service_spec(relay(*ports))


@pytest.mark.parametrize(
    ("first", "further", "message"),
    [(0, 1, "needs its first published port"), (65535, 1, "ends after 65535"), (1, 2**32 - 1, "more than 20,000")],
)
def test_bad_ranges_of_programs_are_refused(first: int, further: int, message: str) -> None:
    spec = relay()
    spec.ports.add(target_port=80, published_port=first, further_ports=further)
    with pytest.raises(InvalidArgument, match=message):
        check_service_spec(spec)


def test_docker_reads_each_port_and_sends_them_back_in_any_order() -> None:
    spec = relay("127.0.0.1:10000-14999:10000-14999/udp", "15000-20000:15000-20000/udp", "80:80")
    document = shown_spec(spec)
    ports = document["EndpointSpec"]["Ports"]
    assert len(ports) == 10_002
    assert ports[1] == {"Protocol": "udp", "TargetPort": 10001, "PublishedPort": 10001, "PublishMode": "ingress"}
    ports.reverse()
    assert (
        describe(read_spec(parse(json.dumps(document).encode())).ports)
        == "*:80->80/tcp, *:10000-20000->10000-20000/udp"
    )
    assert updated_spec(parse(json.dumps(document).encode()), summary_of(spec), (), NEWEST) == spec
    del ports[0]
    assert set(
        describe(updated_spec(parse(json.dumps(document).encode()), summary_of(spec), (), NEWEST).ports).split(", ")
    ) == {
        "127.0.0.1:10000-14999->10000-14999/udp",
        "*:15000-20000->15000-20000/udp",
    }


def test_a_range_hands_over_only_the_port_that_another_service_takes() -> None:
    holder, taker = relay(RANGE), relay("15000:53/udp")
    taker.name = "dns"
    keys = {key for key, _ in port_conflicts(taker, [holder])}
    assert describe(interim(holder, keys, ()).ports) == "*:10000-14999->10000-14999/udp, *:15001-20000->15001-20000/udp"


def test_the_format_of_a_list_shows_the_address_of_a_port() -> None:
    summary = summary_of(relay("127.0.0.1:8080-8081:80-81", "8082:82", "[::1]:53:53/udp"))
    row = docker_rows.service(docker_objects.service(summary, {}), summary.service.published_ports)
    assert row["Ports"] == "*:8082->82/tcp, 127.0.0.1:8080-8081->80-81/tcp, [::1]:53->53/udp"
