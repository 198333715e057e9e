"""Which expressions the swarm evaluates. tests/integration/orchestrator/monitoring has those that need Prometheus."""

import random
from contextlib import suppress

import promql_parser
import pytest
from swarm.basics.errors import InvalidArgument
from swarm.specs.promql import Scope, scoped_query

SHOP = Scope("stack", "shop")
PIECES = [
    "jobs", "rate(", "sum(", ")", "(", "{", "}", "[1m]", "[5m:]", "or", "+", ">", "1", ",", "by", "on", "offset 1m", "stack",
    "=", "=~", '"blog"', '"}"', '`"`', '"', "\\", "#", "\n", 'jobs{stack="blog"}', """jobs{x='"} or secret{y="'}""",
]  # fmt: skip


@pytest.mark.parametrize(
    ("expression", "problem"),
    [
        ("sum(jobs", "not valid PromQL: unclosed left parenthesis"),
        ("", "not valid PromQL"),
        ("1 > bool 0", "yields no series"),
        ("jobs[5m]", "yields a range"),
        ("info(jobs)", "the function info"),
        ("limitk(1, jobs)", "limitk"),
        ("a + fill(0) b", "fill"),
        ('jobs{a="1" or stack="blog"}', "`or` between braces"),
        ('{__name__=~".+"}', "the name of a metric"),
        ('sum by ("a) (secret") (jobs)', "the label name"),
        ("jobs @ 5", "@"),
        ("jobs offset -1m", "offsets up to 7d"),
        ("jobs offset 8d", "offsets up to 7d"),
        ("rate(jobs[2d])", "ranges must be"),
        ("rate(jobs[999999999w])", "too large"),
        ("rate(jobs[1e30])", "too large"),
        ("max_over_time(jobs[1d:1s])", "at most 240 steps"),
        ("max_over_time(max_over_time(jobs[5m:])[5m:])", "a subquery inside another"),
        ('label_join(jobs, "a", "", "a", "a")', "label_join"),
        ('label_replace(jobs, "a", "$1$1", "a", "(.*)")', "several groups"),
        (r'jobs{a=~"\\w{200}"}', "repeats too much"),
        (r'jobs{a=~"\\w\x7b200}"}', "character's number"),
        (r'jobs{a=~"(?x)a{2 00}"}', "the flag x"),
        (r"jobs{a=~`\\.`}", "backticks"),
        ("+".join(["jobs"] * 11), "more than 10 selectors"),
        pytest.param("(" * 499 + "a" + ")" * 499, "levels deep", id="parentheses"),
        pytest.param("-" * 999 + "a", "levels deep", id="signs"),
        pytest.param("(" * 100_000, "at most 1000", id="length"),
    ],
)
def test_a_refusal_says_why(expression: str, problem: str) -> None:
    with pytest.raises(InvalidArgument) as raised:
        scoped_query(expression, SHOP)
    assert problem in str(raised.value)


def test_each_selector_of_any_accepted_text_has_the_scope() -> None:
    rng, selectors = random.Random(1), []

    def collect(node: object) -> None:
        if isinstance(node, promql_parser.VectorSelector):
            selectors.append(node.matchers)

    for _ in range(20_000):
        with suppress(InvalidArgument):
            query = scoped_query(" ".join(rng.choices(PIECES, k=rng.randint(1, 5))), SHOP)
            promql_parser.walk(promql_parser.parse(query.text), pre_visit=collect)
    assert len(selectors) > 100
    for each in selectors:
        assert 'stack="shop"' in map(str, each.matchers) and not each.or_matchers
