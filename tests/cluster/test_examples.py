"""Deploys every directory of compose-examples, and uses what it brings."""

import socket
import ssl
import subprocess
import urllib.request
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import replace
from http.client import HTTPConnection
from pathlib import Path

import pytest
import yaml

from tests.support.https.site import Site
from tests.support.lab import SWARMCTL, TestLab
from tests.support.programs import program
from tests.support.waiting import eventually

SOURCE = Path(__file__).parents[2] / "compose-examples"
ELSEWHERE = {
    "helm",
    "base",
    "web",
    "signed",
    "django",
    "etcd",
    "first-site",
    "guestbook",
    "hello",
    "postgres-ha",
    "production",
    "queue",
    "traefik",
    "volume-plugin",
}  # parts of the others, and what other tests deploy


def website(lab: TestLab, _: Path) -> None:
    for host in ("m1", "w2"):
        assert "Hello from the swarm" in lab.get(host, 8081, "/", timeout=30)


def counter(lab: TestLab, _: Path) -> None:
    visits = [int(lab.get("m1", 8082, "/", timeout=30).split()[1].strip(",")) for _ in range(3)]
    assert visits == list(range(visits[0], visits[0] + 3))


def voting(lab: TestLab, _: Path) -> None:
    page = f"http://{lab.host('m2').address}:8083/"
    for vote in ("cats", "dogs", "cats"):
        urllib.request.urlopen(page, data=f"vote={vote}".encode(), timeout=30).close()
    eventually(lambda: lab.get("m1", 8084, "/") == "cats: 2\ndogs: 1")


def domains(lab: TestLab, _: Path) -> None:
    site = Site("shop.localhost", lab.host("m1").address, lab.swarmctl("route", "ca"))
    eventually(lambda: b"The shop" in site.request("/").body and b"The blog" in site.request("/blog/").body)
    assert replace(site, domain="www.shop.localhost").request("/a").headers["Location"] == "https://shop.localhost/a"


def database(lab: TestLab, _: Path) -> None:
    lab.swarmctl("exec", "database_db.1", "psql", "-c", "CREATE TABLE umbrellas (colour text)")
    lab.swarmctl("service", "update", "--force", "--quiet", "database_backup")
    assert "CREATE TABLE public.umbrellas" in lab.shell("volume backup database_backups | tar -xO")


def blue_green(lab: TestLab, directory: Path) -> None:
    deploy = ("stack", "deploy", "--quiet", "-c", str(directory / "compose.yaml"), "blue-green")
    with pytest.MonkeyPatch.context() as environment:
        assert lab.get("m1", 8085, "/") == "blue"
        environment.setenv("VERSION", "green")
        lab.swarmctl(*deploy)
        assert lab.get("m1", 8085, "/") == "green"
        environment.setenv("VERSION", "broken")
        assert "rolled back" in lab.refused(*deploy)[1]
        assert lab.get("m1", 8085, "/") == "green"


def logs(lab: TestLab, _: Path) -> None:
    read = ("exec", "logs_archive.1", "cat", "/var/log/archive/shop.log")
    # If the archive was not there yet, the collector tries again only after 30 s.
    eventually(lambda: "Sold an umbrella" in lab.run(*read).stdout, timeout=120)


def networks(lab: TestLab, _: Path) -> None:
    def fetches(service: str, url: str) -> bool:
        return lab.run("exec", f"networks_{service}.1", "timeout", "5", "wget", "-qO-", url).returncode == 0

    eventually(lambda: fetches("web", "http://application/hostname"))
    eventually(lambda: fetches("application", "http://database/hostname"))
    assert not fetches("web", "http://database/hostname")
    assert not fetches("database", f"http://{lab.host('m1').address}:8086/hostname")


def scheduled_job(lab: TestLab, _: Path) -> None:
    job = "scheduled-job_measure"
    eventually(lambda: "The server answers" in lab.swarmctl("service", "logs", "--all", job), timeout=150)


# In this order: what takes long to start comes first, and what happens by itself within a minute comes last.
EXAMPLES: dict[str, Callable[[TestLab, Path], None]] = {
    "database": database,
    "voting": voting,
    "logs": logs,
    "website": website,
    "counter": counter,
    "domains": domains,
    "blue-green": blue_green,
    "networks": networks,
    "scheduled-job": scheduled_job,
}


def deploy(lab: TestLab, examples: Path, name: str, *flags: str) -> None:
    file = str(examples / name / "compose.yaml")
    lab.swarmctl("stack", "deploy", "--quiet", *flags, "-c", file, name, timeout=180)


def test_every_example_works(lab: TestLab, examples: Path) -> None:
    assert {path.parent.name for path in SOURCE.glob("*/*") if path.is_file()} - ELSEWHERE == set(EXAMPLES)
    try:
        for name in EXAMPLES:
            deploy(lab, examples, name, "--detach")
        for name, check in EXAMPLES.items():
            deploy(lab, examples, name, "--no-build")  # changes nothing, but waits
            check(lab, examples / name)
    finally:
        lab.swarmctl("stack", "rm", *EXAMPLES, timeout=180)


@contextmanager
def docker_api_for_viewers(lab: TestLab, directory: Path) -> Iterator[None]:
    access = directory / "access"
    lab.swarmctl("cert", "issue", "--role", "viewer", "--output", str(access), "traefik")
    where = ("--host", lab.host("m2").address, "--tls", access)
    server = [SWARMCTL, *where, "docker-api", "--socket", directory / "api.sock"]
    with subprocess.Popen(server, stdout=subprocess.PIPE, text=True) as process:
        try:
            assert process.stdout is not None and process.stdout.readline().startswith("export DOCKER_HOST=")
            yield
        finally:
            process.terminate()


def ask_site(lab: TestLab, name: str, trust: ssl.SSLContext) -> tuple[str, str]:
    """The page of a site, and the serial number of its certificate."""
    with (
        socket.create_connection((lab.host("w1").address, 443), timeout=30) as plain,
        trust.wrap_socket(plain, server_hostname=name) as secure,
    ):
        serial = str((secure.getpeercert() or {})["serialNumber"])
        secure.sendall(f"GET / HTTP/1.0\r\nHost: {name}\r\n\r\n".encode())
        head, _, page = b"".join(iter(lambda: secure.recv(4096), b"")).partition(b"\r\n\r\n")
    assert head.split()[1] == b"200", head
    return page.decode(), serial


def test_traefik_serves_sites_by_name_with_certificates(lab: TestLab, examples: Path, tmp_path: Path) -> None:
    example, override = examples / "traefik", tmp_path / "override.yaml"
    certificate = ("-subj", "/CN=pebble", "-addext", "subjectAltName=DNS:pebble")
    files = ("-keyout", "authority-key.pem", "-out", "authority.pem")
    subprocess.run(
        ["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", *certificate, *files],
        cwd=example, check=True, capture_output=True,
    )  # fmt: skip
    traefik = program("traefik")
    volumes = [f"{tmp_path}:/run/swarm-docker", f"{traefik}:/usr/bin/traefik:ro"]
    override.write_text(yaml.safe_dump({"services": {"proxy": {"image": "examples", "volumes": volumes}}}))
    deploy = ("stack", "deploy", "--quiet", "-c", str(example / "compose.yaml"), "-c", str(override), "traefik")
    with docker_api_for_viewers(lab, tmp_path):
        try:
            lab.swarmctl(*deploy, timeout=180)
            root = ("wget", "-qO-", "--no-check-certificate", "https://127.0.0.1:15000/roots/0")
            # Pebble has no health check, and generates its keys before it listens.
            pem = eventually(lambda: lab.swarmctl("exec", "traefik_pebble.1", *root))
            trust = ssl.create_default_context(cadata=pem)
            for site in ("shop", "blog"):
                page, serial = eventually(lambda name=f"{site}.example.com": ask_site(lab, name, trust), timeout=90)
                assert page.startswith(f"The {site}, replica ")
            plain = HTTPConnection(lab.host("m1").address, 80, timeout=30)
            plain.request("GET", "/prices", headers={"Host": "shop.example.com"})
            assert plain.getresponse().headers["Location"] == "https://shop.example.com/prices"
            plain.close()

            with ThreadPoolExecutor(1) as pool:
                update = ("service", "update", "--force", "--quiet", "--update-monitor", "500ms", "traefik_shop")
                updating = pool.submit(lab.swarmctl, *update)
                while not updating.done():
                    assert ask_site(lab, "shop.example.com", trust)[0].startswith("The shop")
                updating.result()
            lab.swarmctl("service", "scale", "--detach", "traefik_shop=3")
            eventually(lambda: "replica 3" in ask_site(lab, "shop.example.com", trust)[0])

            lab.swarmctl("service", "update", "--force", "--quiet", "--update-monitor", "500ms", "traefik_proxy")
            assert eventually(lambda: ask_site(lab, "blog.example.com", trust))[1] == serial
        finally:
            lab.swarmctl("stack", "rm", "traefik")
