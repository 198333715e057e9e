"""Lookups avoid the proxy where buildah's pulls do."""

import pytest

from agent.images.registry.proxies import proxy_for


@pytest.mark.parametrize(
    ("host", "exceptions", "directly"),
    [
        ("10.1.2.3", "corp.example, 10.0.0.0/8", True),
        ("11.1.2.3", "corp.example,10.0.0.0/8", False),
        ("[fd00::5]", "10.0.0.0/8,fd00::/8", True),
        ("images.corp.example", "*.CORP.example", True),
        ("notcorp.example", "*.corp.example", False),
        ("anything.example", "a,*", True),
        ("127.0.0.2", "", True),
        ("localhost", "", True),
        ("[::1]:5000", "", True),
        ("images.example", "", False),
        ("images.corp.example", "corp.example", True),
        ("corp.example", ".corp.example", True),
        ("notcorp.example", "corp.example", False),
        ("images.example:5000", "images.example:5000", True),
        ("images.example", "images.example:5000", False),
        ("images.example", "images.example:443", True),
    ],
)
def test_no_proxy_is_read_as_go_reads_it(host: str, exceptions: str, directly: bool) -> None:
    for spelling in (str.upper, str.lower):
        environment = {spelling("no_proxy"): exceptions, spelling("https_proxy"): "proxy.example:3128"}
        assert proxy_for(f"https://{host}/v2/", environment) == ("" if directly else "http://proxy.example:3128")


def test_each_scheme_has_its_own_proxy() -> None:
    assert proxy_for("http://images.example/", {"HTTPS_PROXY": "http://a"}) == ""
    assert proxy_for("http://images.example/", {"HTTPS_PROXY": "http://a", "HTTP_PROXY": "http://b"}) == "http://b"
