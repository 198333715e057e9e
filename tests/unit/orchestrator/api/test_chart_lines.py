"""Which lines a chart shows."""

import pytest

from orchestrator.api.dashboards.results import chart
from orchestrator.monitoring.panels.model import Chart, Unit


@pytest.mark.parametrize(
    ("values", "shows_lowest", "names", "has_more"),
    [
        ((1, 0, 0), False, "a b c", False),
        ((0, 0, 0, 0, 0, 0, 0), False, "all", False),
        ((0, 0, 5, 0, 0, 0, 0), False, "c others", False),
        ((1, 2, 3, 4, 5, 6, 7, 0), False, "b c d e f g", True),
        ((1, 2, 3, 4, 5, 6, 7, 0), True, "a b e f g h", True),
    ],
)
def test_no_line_is_left_out_without_a_word(
    values: tuple[int, ...], shows_lowest: bool, names: str, has_more: bool
) -> None:
    series = [{"metric": {"db": "abcdefgh"[place]}, "values": [[0, str(value)]]} for place, value in enumerate(values)]
    found = chart(Chart("up", Unit.NUMBER, {"{{db}}": "up"}, shows_lowest=shows_lowest), {"up": series}, range(1))
    assert ([line.name for line in found.lines], found.has_more) == (names.split(), has_more)
