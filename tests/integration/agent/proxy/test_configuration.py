"""The configuration is a pure function, and no text of a user can add to it or make HAProxy refuse it."""

import cProfile
import random
import socket
import subprocess
from dataclasses import replace
from pathlib import Path

import pytest
from swarm.v1.proxy_pb2 import CanaryTraffic, RoutedService
from swarm.v1.site_certificates_pb2 import SiteCertificate

from agent.proxy.configuration import CHROOT, MAIN, SOCKET_VARIABLE, ProxyHost, configuration_of
from agent.proxy.directory import usable_pem
from agent.proxy.sites import sites_of
from agent.proxy.snapshot import ProxySnapshot
from tests.support.https.proxy_node import USERS, certificate, service, snapshot, task

MARK = "INJECTED"
HOSTILE = [
    f"{start}{MARK}"
    for start in ("\n  ", " ", "\r", "\t", "#", "\\", '"', "'", "${", "%[", ",", ")", "\0", ";", "/../")
]
OPTIONS = [
    "port=8080", "protocol=h2c", "basic-auth=users", "certificate=own", "allow=10.0.0.0/8", "allow=2001:db8::1", "sticky",
    "max-body=4g", "timeout=24h", "rate=1000000",
]  # fmt: skip
LONGEST = ".".join(["a" * 63] * 3 + ["b" * 61])


def files_of(wanted: ProxySnapshot) -> dict[str, str]:
    sites = sites_of(wanted, usable_pem)
    return configuration_of(sites, wanted.settings.spec, ProxyHost(1, 1, ("0.0.0.0", "::"))).files()


def random_snapshot(rng: random.Random) -> ProxySnapshot:
    """Each text is valid, or has a hostile end."""

    def spoiled(text: str) -> str:
        return text + rng.choice(HOSTILE) if rng.random() < 0.04 else text

    services: list[RoutedService] = []
    for number in range(40):
        domain = rng.choice(["shop.test", "*.app.test", LONGEST, f"site{number}.test"])
        path = rng.choice([f"/p{number}", f"/-m/{number}/._~@+-", f"/{number}".ljust(255, "x")])
        options = rng.choice([["redirect=www.test"], rng.sample([*OPTIONS, "strip-path"], rng.randrange(8))])
        made = service(f"s{number}", ",".join([domain + path, *options]), canary=rng.choice([None, CanaryTraffic()]))
        made.id, route = spoiled(made.id), made.routes[0]
        route.domain, route.path, route.redirect = map(spoiled, (route.domain, route.path, route.redirect))
        route.allow[:] = [spoiled(subnet) for subnet in route.allow]
        services.append(made)
    tasks = [
        task(rng.choice(services).id, spoiled(f"t{number}"), rng.choice([0, 80, 70000]), address=spoiled("10.0.0.1"))
        for number in range(80)
    ]
    good = certificate("shop.test")
    certificates = [
        SiteCertificate(
            spec={"name": spoiled(domain)},
            chain_pem=rng.choice([good.chain_pem, good.chain_pem.replace(b"MII", b"AAA"), MARK.encode()]),
            private_key_pem=good.private_key_pem + rng.choice(HOSTILE).encode(),
        )
        for domain in ("shop.test", "*.app.test", LONGEST, "x.test")
    ]
    secrets = {"users": spoiled(USERS.decode()).encode(), "own": good.chain_pem + good.private_key_pem}
    trusted = [spoiled(subnet) for subnet in ["10.0.0.0/8", "2001:db8::/32"] * rng.randrange(20)]
    return snapshot(
        services, tasks, secrets=secrets, certificates=certificates, thumbprint=spoiled("abc"), trusted=trusted,
        proxy_protocol=rng.random() < 0.5,
    )  # fmt: skip


@pytest.mark.parametrize("seed", range(5))
def test_haproxy_accepts_every_configuration(seed: int, tmp_path: Path) -> None:
    files = files_of(random_snapshot(random.Random(seed)))
    assert [name for name, text in files.items() if MARK in (name + text).upper()] == []
    assert files["routes.map"].count("\n") > 20
    for name in (CHROOT, "certificates"):
        (tmp_path / name).mkdir()
    for name, text in files.items():
        (tmp_path / name).write_text(text)
    with socket.socket(socket.AF_UNIX) as api:
        api.bind("")
        command = ["env", f"{SOCKET_VARIABLE}={api.fileno()}", "haproxy", "-c", "-V", "-f", MAIN]
        checked = subprocess.run(
            command, cwd=tmp_path, pass_fds=[api.fileno()], capture_output=True, text=True, check=False
        )
    assert checked.returncode == 0, checked.stderr


def test_the_work_grows_linearly_with_the_guarded_paths_of_a_domain() -> None:
    def calls(paths: int) -> int:
        wanted = snapshot([service("a", "shop.test", *(f"shop.test/p{number},rate=1" for number in range(paths)))])
        sites = sites_of(wanted, usable_pem)
        with cProfile.Profile() as profile:
            configuration_of(sites, wanted.settings.spec, ProxyHost(1, 1)).files()
        return sum(entry.callcount for entry in profile.getstats())

    assert calls(400) < 6 * calls(100)


def test_the_order_of_the_assignments_does_not_matter() -> None:
    first = random_snapshot(random.Random(0))
    second = replace(first, services=first.services[::-1], endpoints=first.endpoints[::-1])
    assert files_of(first) == files_of(second)
