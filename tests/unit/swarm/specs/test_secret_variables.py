"""`secret://NAME` in the variables of a service."""

import random

import pytest
from swarm.basics.errors import InvalidArgument
from swarm.specs.services import changed_spec, check_service_spec, new_spec
from swarm.specs.syntax.setting import SettingContext
from swarm.v1.control_pb2 import ServiceSummary

from orchestrator.docker.run_settings import new_container
from tests.support.docker_api.service_updates import plain, sent

CONTEXT = SettingContext()


def sent_back(spec):
    """The spec after one of Docker's clients has read it and sent it back."""
    summary = ServiceSummary(service={"spec": spec})
    return sent(plain(summary), summary)


@pytest.mark.parametrize("seed", range(3))
def test_references_follow_the_variables_and_keep_their_versions(seed: int) -> None:
    rng, spec = random.Random(seed), new_spec("web", (), {}, CONTEXT)
    secrets = {"secret://a": "a", "secret://b.c": "b.c"}
    expected: dict[str, tuple[str, str]] = {}
    for version in map(str, range(60)):
        name, value = rng.choice("ABC"), rng.choice([*secrets, None, "", "a secret://a", "secret://a/b"])
        spec = changed_spec(spec, {"env-rm": [name]} if value is None else {"env-add": [f"{name}={value}"]}, CONTEXT)
        references = spec.task.container.secret_variables
        for each in references:
            each.id = each.id or version
        expected.pop(name, None)
        if value in secrets:
            expected[name] = secrets[value], version
        assert {each.target: (each.name, each.id) for each in references} == expected
        assert sent_back(spec).task == spec.task


def test_a_value_that_an_earlier_release_stored_stays_text() -> None:
    spec = new_spec("web", (), {}, CONTEXT)
    spec.task.container.env.append("A=secret://a")
    assert not changed_spec(spec, {"env-add": ["B=1"]}, CONTEXT).task.container.secret_variables
    assert not sent_back(spec).task.container.secret_variables


def test_a_reference_needs_a_name_and_a_service() -> None:
    with pytest.raises(InvalidArgument, match="A names no secret"):
        check_service_spec(new_spec("web", (), {"env": ["A=secret://"]}, CONTEXT))
    with pytest.raises(InvalidArgument, match="only services can use secrets"):
        new_container("web", [], {"env": ["A=secret://a"]}, CONTEXT)
