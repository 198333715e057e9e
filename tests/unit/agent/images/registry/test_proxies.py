"""Lookups avoid the proxy where buildah's pulls do."""

from __future__ import annotations

import pytest

from agent.images.registry.proxies import goes_directly


@pytest.mark.parametrize(
    ("host", "exceptions", "directly"),
    [
        ("10.1.2.3", "corp.example, 10.0.0.0/8", True),
        ("11.1.2.3", "corp.example,10.0.0.0/8", False),
        ("fd00::5", "10.0.0.0/8,fd00::/8", True),
        ("images.corp.example", "*.CORP.example", True),
        ("notcorp.example", "*.corp.example", False),
        ("anything.example", "a,*", True),
        ("127.0.0.2", "", True),
        ("localhost", "", True),
        ("images.example", "", False),
    ],
)
def test_no_proxy_is_read_as_go_reads_it(host: str, exceptions: str, directly: bool) -> None:
    assert goes_directly(host, {"NO_PROXY": exceptions}) is goes_directly(host, {"no_proxy": exceptions}) is directly
