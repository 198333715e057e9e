"""Commands that take containers and services choose the right one."""

from unittest.mock import Mock

import pytest
from swarm.v1.containers_pb2 import LocalContainer

from orchestrator.cli.container_host import container_named


@pytest.mark.parametrize(
    ("container", "service", "wins"), [("fox", "db", False), ("db", "db", True), ("fox", "web", True)]
)
def test_the_name_of_a_service_beats_the_beginning_of_an_id(container: str, service: str, wins: bool) -> None:
    session = Mock()
    session.daemon().call.return_value = LocalContainer(id="db" * 32, name=container)
    session.control().call().summary.service.spec.name = service
    session.control().call().services = []
    assert (container_named(session, "", "db") is not None) == wins


@pytest.mark.parametrize(("container", "wins"), [("fox", False), ("db", True)])
def test_the_name_of_a_stack_beats_the_beginning_of_an_id(container: str, wins: bool) -> None:
    session = Mock()
    session.daemon().call.return_value = LocalContainer(id="db" * 32, name=container)
    session.control().call().services = ["db_primary"]
    assert (container_named(session, "", "db") is not None) == wins
