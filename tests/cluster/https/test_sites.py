"""What users see of a site: in a browser, from its tasks, and on a host whose port is taken."""

import asyncio
import os
import re
import subprocess
import sys
from ipaddress import IPv4Interface
from pathlib import Path

import grpc
import pytest
from playwright.sync_api import sync_playwright

from orchestrator.lab import forwarder, quickstart
from tests.support.chromium import CHROMIUM
from tests.support.https.lab import APPLICATION, HttpsLab
from tests.support.https.site import Site
from tests.support.lab import CommandFailed, TestLab
from tests.support.waiting import eventually


@pytest.mark.essential
def test_the_quickstarts_address_works_in_curl_and_chromium(lab: TestLab, forwarded_port: int, tmp_path: Path) -> None:
    domains = ("--domain=web.localhost", "--domain=www.web.localhost,redirect=web.localhost")
    lab.swarmctl("service", "create", "--quiet", "--name=web", *domains, "web")
    authority = tmp_path / "ca.pem"
    authority.write_text(lab.swarmctl("route", "ca"))
    assert asyncio.run(forwarder.start(lab.layout)) == forwarded_port
    assert asyncio.run(quickstart.call_by_https(forwarded_port, authority)).startswith("container ")
    HttpsLab(lab).wait_for_proxies("www.web.localhost")
    page, detour = f"https://web.localhost:{forwarded_port}/", f"http://www.web.localhost:{forwarded_port}/"
    curl = ["curl", "-sSfL", "--noproxy", "*", "--cacert", str(authority), f"{detour}cgi-bin/whoami"]
    assert subprocess.check_output(curl, text=True, timeout=60).startswith("container ")

    trusted = tmp_path / ".pki/nssdb"  # Chromium's trust store, below HOME
    trusted.mkdir(parents=True)
    subprocess.run(["certutil", "-d", f"sql:{trusted}", "-A", "-n", "lab", "-t", "C,,", "-i", authority], check=True)
    with sync_playwright() as playwright:
        flags = [
            "--no-sandbox",
            "--no-proxy-server",
            "--host-resolver-rules=MAP *.localhost 127.0.0.1, MAP * ~NOTFOUND",
        ]
        browser = playwright.chromium.launch(
            executable_path=CHROMIUM, args=flags, env={**os.environ, "HOME": str(tmp_path)}
        )
        tab = browser.new_page()
        response = tab.goto(detour, timeout=120_000)
        assert response is not None and (response.status, tab.url) == (200, page)
        assert tab.evaluate("performance.getEntriesByType('navigation')[0].nextHopProtocol") == "h2"
        browser.close()


def ingress_address(lab: TestLab, task_id: str) -> IPv4Interface:
    """The interface on the ingress network comes last."""
    return IPv4Interface(re.findall(r"inet (\S+)", lab.inside(task_id, "ip", "-o", "-4", "addr"))[-1])


def test_tasks_see_their_clients_but_not_each_other(https: HttpsLab) -> None:
    lab = https.lab
    for name in ("shop", "blog"):
        lab.swarmctl("network", "create", name)
        domains = (f"--domain={name}.test", f"--domain=grpc.{name}.test,port=50051,protocol=h2c")
        https.deploy(name, f"--network={name}", "--env=GRPC_PORT=50051", *domains)
    shop = https.site("shop.test")
    https.site("blog.test")

    headers = shop.request(headers={"X-Forwarded-For": "192.0.2.1"}).json()["headers"]
    assert (headers["x-forwarded-for"], headers["x-forwarded-proto"]) == (lab.layout.gateway, "https")
    upload = os.urandom(8 << 20)
    assert shop.request("/echo", upload).body == upload
    assert shop.request("/stream/3").body == b"0\n1\n2\n"
    trust = grpc.ssl_channel_credentials(shop.authority.encode())
    options = [("grpc.ssl_target_name_override", "grpc.shop.test"), ("grpc.enable_http_proxy", 0)]
    with grpc.secure_channel(f"{shop.address}:443", trust, options) as channel:
        echoes = channel.stream_stream("/test.Echo/Echo")(iter([b"a", b"b"]), timeout=60, wait_for_ready=True)
        assert list(echoes) == [b"a", b"b"]

    (own,), (other,) = lab.running("shop"), lab.running("blog")
    source, target = (ingress_address(lab, task.id) for task in (own, other))
    assert source.network == target.network
    lab.inside(own.id, "nc", "-w", "30", str(source.ip), "80", "-e", "true")  # the command itself works
    with pytest.raises(CommandFailed):
        lab.inside(own.id, "nc", "-w", "1", str(target.ip), "80", "-e", "true")


def test_a_taken_port_stays_with_its_owner_and_the_proxy_goes_with_the_last_route(https: HttpsLab) -> None:
    lab, host = https.lab, https.lab.host("m2")

    server = ["nsenter", f"--net={host.namespace_path}", sys.executable, str(APPLICATION)]
    with subprocess.Popen(server, stdout=subprocess.PIPE, env={"VERSION": "the owner"}) as owner:
        try:
            assert owner.stdout is not None and owner.stdout.readline()
            https.deploy("shop", "--domain=shop.test")
            https.site("shop.test", "m1")
            eventually(lambda: "port 80" in lab.run("status").stdout, timeout=60)
            assert Site("shop.test", host.address).request(tls=False).json()["version"] == "the owner"
        finally:
            owner.kill()
    https.sites("shop.test")
    eventually(lambda: "port 80" not in lab.run("status").stdout, timeout=60)
    assert https.proxies() == {"m1", "m2", "m3"}

    lab.swarmctl("service", "update", "--detach", "--domain-rm=shop.test", "shop")
    eventually(lambda: not https.proxies(), timeout=60)
