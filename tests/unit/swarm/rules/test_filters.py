"""Patterns in filters mean what they mean in Docker, and need little time."""

import pytest
from swarm.basics.errors import InvalidArgument
from swarm.rules.filters import has_name, has_reference


def test_a_name_fits_if_one_regular_expression_is_found_in_it() -> None:
    assert has_name({}, "web") and has_name({"name": []}, "web")
    assert has_name({"name": ["^/web$"]}, "web", "/web") and has_name({"name": ["^db", "e"]}, "web")
    assert has_name({"name": [r"^[[:alpha:]]\pL.\z"]}, "web"), "Go's syntax"
    assert not has_name({"name": ["(?i)db", "WEB"]}, "web")


def test_a_reference_fits_as_a_whole() -> None:
    assert has_reference({"reference": ["db", "me/w?b*"]}, ["me/web:1"])
    assert not has_reference({"reference": ["*", "me/w", "me.web"]}, ["me/web"])


def test_patterns_with_nested_repetition_are_answered() -> None:
    """A matcher that backtracks would never finish these."""
    assert not has_name({"name": ["^/?([a-z]+-?)+-old$"]}, "a" * 200)
    assert not has_reference({"reference": ["*a" * 40 + "b"]}, ["a" * 200])


@pytest.mark.parametrize(
    "patterns",
    [["("], ["web", "("], [r"(a)\1"], ["\ud800"], ["a" * 20_000], ["a"] * 20_000, [".{1000}" * 20], [r"\pL{1000}"]],
)
def test_bad_and_huge_patterns_are_refused(patterns: list[str]) -> None:
    with pytest.raises(InvalidArgument, match="invalid filter 'name"):
        has_name({"name": patterns})
