"""Says when a certificate expires, in the same words on managers and nodes."""

_HOUR, _DAY = 3600.0, 86400.0


def describe_expiry(seconds_left: float) -> str:
    """`expires in 20 days`, `expires in 5 hours` or `has expired`."""
    if seconds_left <= 0:
        return "has expired"
    if seconds_left < 2 * _HOUR:
        return "expires within 2 hours"
    if seconds_left < 2 * _DAY:
        return f"expires in {seconds_left / _HOUR:.0f} hours"
    return f"expires in {seconds_left / _DAY:.0f} days"
