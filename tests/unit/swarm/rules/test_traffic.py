"""Percentiles and summaries of counted responses."""

import pytest
from swarm.rules.traffic import UNBOUNDED, percentile, summary, total
from swarm.v1.traffic_pb2 import Responses


def test_percentiles_are_interpolated_within_their_buckets() -> None:
    responses = total([Responses(latency={10: 50}), Responses(latency={10: 30, 100: 19, UNBOUNDED: 1})])
    assert [percentile(responses, share) for share in (0.4, 0.8, 0.99, 1)] == pytest.approx([0.0075, 0.01, 0.1, 30])
    assert percentile(Responses(classes={5: 3}), 0.5) is None


@pytest.mark.parametrize(
    ("responses", "text"),
    [
        (Responses(), "no requests"),
        (Responses(classes={2: 699, 4: 18, 5: 3}, latency={25: 720}), "12/s, 2.5 % 4xx, 0.4 % 5xx, p95 ~20 ms"),
        (Responses(classes={2: 1}, latency={2500: 1}), "0.017/s, 0 % 4xx, 0 % 5xx, p95 ~2 s"),
        (Responses(classes={2: 60}, latency={1000: 60}), "1/s, 0 % 4xx, 0 % 5xx, p95 ~1 s"),
        (Responses(classes={2: 60}, latency={30000: 60}), "1/s, 0 % 4xx, 0 % 5xx, p95 ~30 s"),
        (Responses(classes={2: 60}, latency={UNBOUNDED: 60}), "1/s, 0 % 4xx, 0 % 5xx, p95 > 30 s"),
        (Responses(classes={4: 1, 5: 599_999}), "10000/s, <0.1 % 4xx, 100 % 5xx"),
    ],
)
def test_summary(responses: Responses, text: str) -> None:
    assert summary(responses, 60) == text
