import pytest
from swarm.text.expiry import describe_expiry

HOUR, DAY = 3600, 86400


@pytest.mark.parametrize(
    ("left", "text"),
    [
        (0, "has expired"),
        (60, "expires within 2 hours"),
        (5 * HOUR, "expires in 5 hours"),
        (DAY, "expires in 24 hours"),
        (20 * DAY - 60, "expires in 20 days"),
    ],
)
def test_the_last_two_days_are_counted_in_hours(left, text):
    assert describe_expiry(left) == text
