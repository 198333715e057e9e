"""The argument of `lab break`."""

import pytest
from swarm.basics.errors import InvalidArgument

from orchestrator.lab.amounts import example, parse
from orchestrator.lab.layout import Fault


def test_a_fault_without_an_amount_has_the_one_that_the_help_shows() -> None:
    assert [parse(example(fault)) for fault in Fault] == [parse(fault) for fault in Fault]


def test_the_unit_may_be_left_out() -> None:
    assert parse("gap=2.5s") == parse("gap=2.5") == (Fault.GAP, 2.5)


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("fire", "no fault 'fire'; write one of tunnel, "),
        ("tunnel=3", "takes no amount"),
        ("gap=", "as in gap=5s"),
        ("gap=2m", "from 0.01s to 86400s"),
        ("gap=nan", "as in gap=5s"),
        ("loss=101%", "to 100%"),
        ("thin-link=0", "as in thin-link=8mbit"),
        ("small-mtu=9000", "from 68 to 1500"),
    ],
)
def test_a_wrong_fault_is_refused(text: str, words: str) -> None:
    with pytest.raises(InvalidArgument, match=words):
        parse(text)
