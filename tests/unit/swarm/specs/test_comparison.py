"""Settings are compared and moved one by one."""

import pytest
from swarm.specs.comparison import changed_settings, with_settings
from swarm.v1.types_pb2 import ServiceSpec


def spec(task=None, service=None, **container) -> ServiceSpec:
    container = {"image": "web:1", "env": ["A=1", "B=1"]} | container
    return ServiceSpec(name="web", task={"container": container, **(task or {})}, **(service or {}))


CHANGES = {
    "image": spec(image="web:2", image_digest="sha256:2", task={"placement": {"platforms": [{"os": "linux"}]}}),
    "variable A": spec(env=["A=secret://key", "B=1"], secret_variables=[{"name": "key", "target": "A"}]),
    "variable B": spec(env=["A=1"]),
    "secret key": spec(secrets=[{"name": "key", "id": "2"}]),
    "replicas": spec(service={"mode": {"replicated": {"replicas": 0}}}),
    "labels tier": spec(service={"labels": {"tier": ""}}),
    "container.labels tier": spec(labels={"tier": "front"}),
    "container.args": spec(args=["serve", "--fast"]),
    "container.start_timeout": spec(start_timeout={}),
    "limits.nano_cpus": spec(task={"limits": {"nano_cpus": 1}}),
    "port 53": spec(service={"ports": [{"target_port": 53, "protocol": "PORT_PROTOCOL_TCP"}]}),
    "port 53/udp": spec(service={"ports": [{"target_port": 53, "protocol": "PORT_PROTOCOL_UDP"}]}),
    "route shop.test/api": spec(service={"routes": [{"domain": "shop.test", "path": "/api", "port": 80}]}),
}


@pytest.mark.parametrize("name", CHANGES)
def test_a_change_is_one_setting_and_can_be_made_and_undone_beside_any_other(name: str) -> None:
    before, changed = spec(), CHANGES[name]
    assert changed_settings(before, changed) == {name}
    for other in CHANGES.keys() - {name}:
        both = with_settings(CHANGES[other], changed, [name])
        assert changed_settings(both, changed) == {other}
        assert not changed_settings(with_settings(both, before, [name]), CHANGES[other])
    assert with_settings(changed, before, [name]).task == before.task


def test_the_same_settings_in_another_order_replace_no_tasks() -> None:
    running = spec(env=["C=1", "A=1", "B=1"])
    assert with_settings(spec(), running, ["variable C"]) == running
