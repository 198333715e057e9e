"""Which caller may state the address of a browser for the audit log."""

import pytest
from swarm.audit.browsers import origin_of, trusted_address

PROXY_NODE = "10.0.0.5"


@pytest.mark.parametrize(
    ("caller", "stated", "origin", "trusted"),
    [
        ("127.0.0.1", "203.0.113.7", "203.0.113.7", "203.0.113.7"),
        ("::1", "%3A%3Affff%3A203.0.113.7", "203.0.113.7", "203.0.113.7"),
        (PROXY_NODE, "2001%3Adb8%3A%3A1", "2001:db8::1 via 10.0.0.5", PROXY_NODE),
        ("198.51.100.1", "203.0.113.7", "198.51.100.1", "198.51.100.1"),
        ("127.0.0.1", "ssh", "127.0.0.1", "127.0.0.1"),
        (PROXY_NODE, "", PROXY_NODE, PROXY_NODE),
        ("", "203.0.113.7", "", ""),
    ],
)
def test_only_a_console_names_a_browser(caller: str, stated: str, origin: str, trusted: str) -> None:
    assert origin_of(caller, stated, PROXY_NODE.__eq__) == origin
    assert trusted_address(origin) == trusted
