"""The names that the services of a Compose file get."""

import pytest
from swarm.basics.errors import InvalidArgument

from tests.support.stacks.compose import stack


def test_a_key_with_dots_works_wherever_a_file_names_a_service() -> None:
    made = stack(
        """
        x-release: {checks: {db.main: check}}
        services:
          db.main: {image: x, pre_start: [{command: migrate}]}
          side: {image: x, network_mode: 'service:db.main'}
          web:
            image: x
            depends_on: [db.main]
            links: ['db.main:sql']
            deploy: {placement: {x-avoid: [db.main=preferred]}}
        """
    )
    step, db, side, web = made.services
    assert (step.name, db.name) == ("s_db-main-pre-start-1", "s_db-main")
    assert db.task.networks[0].aliases == ["db.main", "s_db.main", "sql"]
    assert side.task.networks[0].container == db.name
    assert web.depends_on[0].service == web.task.placement.avoid[0].service == db.name
    assert made.policy and made.policy.checks[0].service == "db-main"


@pytest.mark.parametrize(
    ("services", "said"),
    [
        ("a.b: {image: x}, a-b: {image: x}", "a.b and a-b would both become the service s_a-b; rename one"),
        ("a-b: {image: x, pre_start: [{command: c}]}, a.b.pre.start.1: {image: x}", "rename the service"),
        ("a" * 64 + ": {image: x}", "shorten the name of the stack or of the service by 3"),
        ("a" * 50 + ": {image: x, pre_start: [{command: c}]}", "shorten the name of the stack or of the service by 1"),
    ],
)
def test_a_name_that_is_taken_or_too_long_gets_one_sentence(services: str, said: str) -> None:
    with pytest.raises(InvalidArgument, match=said) as caught:
        stack(f"services: {{{services}}}")
    assert "\n" not in str(caught.value)
