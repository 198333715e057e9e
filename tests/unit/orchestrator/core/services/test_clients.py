"""Which services of a stack use another one, and what it costs to find them."""

from unittest.mock import Mock, call

import pytest
from swarm.basics.names import STACK_LABEL
from swarm.v1.types_pb2 import Config, FileSpec, Service

from orchestrator.core.services import clients
from orchestrator.core.services.clients import clients_using_ports
from orchestrator.core.store import Create, Snapshot, Update, copy_of


def service(name: str, stack: str = "shop", setting: str = "", config: str = "") -> Service:
    made = Service(id=name)
    made.spec.name, made.spec.labels[STACK_LABEL] = name, stack
    made.spec.task.container.env.append(setting)
    if config:
        made.spec.task.container.configs.add(id=config, name=config)
    return made


def snapshot_of(config: bytes, *services: Service) -> Snapshot:
    objects = Config(id="c", number=1, spec=FileSpec(name="c", data=config)), *services
    return Snapshot().with_changes([Create(each) for each in objects])


@pytest.mark.parametrize(
    ("text", "is_named"),
    [
        *((text, True) for text in ("web:8000", "A=web:8000,b", "http://web", "http://web/a", "tcp://u:p@api:8000/")),
        ("dns:///tasks.web:8000", True),
        *((text, False) for text in ("web", "web:80", "web:80000", "web:8000a", "my-web:8000", "a.web:8000", ":8000")),
        *((text, False) for text in ("http://web:81", "http://webshop", "http://web.example.com")),
    ],
)
def test_a_client_names_the_address_in_a_setting_or_a_config(text: str, is_named: bool) -> None:
    web = service("web", setting=text)
    web.spec.task.networks.add(network="back", aliases=["api"])
    others = service("env", setting=text), service("file", config="c"), service("stranger", "blog", text, "c")
    found = clients_using_ports(snapshot_of(b"\xff\0\n" + text.encode(), web, *others), web, {8000})
    assert {each.id for each in found} == ({"env", "file"} if is_named else set())


def test_a_release_searches_a_config_only_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(clients, "addresses_in", search := Mock(wraps=clients.addresses_in))
    services = [service(f"s{number}", config="c") for number in range(20)]
    first = snapshot_of(b"s0:80", *services)
    for snapshot in (first, first.with_changes([Update(copy_of(first.services["s1"]))])):
        assert [len(list(clients_using_ports(snapshot, each, {80}))) for each in services] == [19] + [0] * 19
    assert search.call_args_list == [call(b"s0:80")]
