"""The advice about certificates and DNS records. The real keepers and their client work against a stand-in for the internet."""

import secrets
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from dns.exception import DNSException
from swarm.identity.peers import authorities
from swarm.specs.https.proxies import ADDRESS_LABEL
from swarm.v1.acme_pb2 import AcmeJob, AcmeResult, Issued

from orchestrator.core.identity.authority import CA_VALIDITY, DAY, RootAuthority
from orchestrator.core.identity.rotation import RotationFinisher, is_rotating
from orchestrator.features.https import internal_ca
from orchestrator.features.https.client import authority, checks, dns_provider, jobs, lookups
from orchestrator.features.https.client.problems import DomainProblem
from orchestrator.features.https.keeper import CertificateKeeper
from orchestrator.features.https.orders import ORDER_FAILED, certificate_in_use
from orchestrator.features.https.records import DnsRecordKeeper
from tests.support.simulations.advice.cases import advised, change, follows, opened, start
from tests.support.simulations.advice.command_line import CommandLine
from tests.support.simulations.control_plane.releases import routed_spec
from tests.support.simulations.control_plane.stacks import StackWorld

SHOP, PROXY, RESOLVER = "shop.example.com", "203.0.113.7", "192.0.2.53"
ACME = {"directory": "https://ca.test/directory"}  # unlike Let's Encrypt, it accepts any address
WRONG_TOKEN, RIGHT_TOKEN = (f"provider=cloudflare\nauth_token={token}" for token in ("wrong", "right"))


class Internet:
    """Name servers, the way to port 80, the authority and the DNS provider. Nothing leaves the process."""

    def __init__(self, terminal: CommandLine, monkeypatch: pytest.MonkeyPatch) -> None:
        self.terminal, self.world = terminal, terminal.world
        self.addresses = [PROXY]
        self.has_resolver = self.is_open = self.issues = True
        self.provided: list[str] = []  # the addresses at the provider
        monkeypatch.setattr(lookups, "ask_resolver", self._look_up)
        monkeypatch.setattr(lookups, "ask_name_servers", self._look_up)
        monkeypatch.setattr(checks, "_http_get", self._get)
        monkeypatch.setattr(authority, "order_certificate", self._order)
        monkeypatch.setattr(authority, "suggested_renewal_times", lambda *_: {})
        monkeypatch.setattr(dns_provider, "_provider_session", self._log_in)

    async def client(self, job: AcmeJob) -> dict[str, AcmeResult]:
        return jobs.run_acme_job(job)

    def route(self, domain: str = SHOP) -> None:
        api, world = self.terminal.leader, self.world
        keeper = CertificateKeeper(
            world.store, api.transactions, clock=world.clock, ids=world.new_id, in_lab=False, client=self.client
        )
        self.terminal.lead(keeper.run())
        start(world, routed_spec(1, domain))

    def has_issued(self, domain: str = SHOP) -> bool:
        certificate = certificate_in_use(self.world.snapshot, domain)
        return certificate.issuer == certificate.wanted_issuer != "internal"

    def _look_up(self, job: AcmeJob, name: str, type_: str) -> list[str]:
        if not self.has_resolver and job.spec.resolver != RESOLVER:
            raise DNSException
        return self.addresses if type_ == "A" else []

    def _get(self, job: AcmeJob, url: str, address: str) -> Any:
        if not self.is_open:
            raise ConnectionRefusedError(111, "Connection refused")
        return SimpleNamespace(status=200, body=f"{url.rpartition('/')[2]}.{job.thumbprint}".encode())

    def _order(self, job: AcmeJob, domain: str, *, by_dns: bool) -> Issued:
        if not self.issues:
            raise DomainProblem(ORDER_FAILED, "the authority has refused the order")
        return internal_ca.issue_certificates(self.world.snapshot.cluster.site_keys, [domain], self.world.now)[domain]

    @contextmanager
    def _log_in(self, job: AcmeJob, name: str, like: object = None) -> Iterator[tuple[Any, str]]:
        provider = SimpleNamespace(
            provider_name="",
            list_records=lambda type_, _: [{"type": type_, "content": each} for each in self.provided],
            create_record=lambda _type, _name, address: self.provided.append(address),
        )
        with dns_provider._provider_errors_as_problems(job, "did not update the records"):
            if job.dns_settings != RIGHT_TOKEN.encode():
                raise PermissionError("403")
            yield provider, name


@pytest.fixture
def terminal() -> Iterator[CommandLine]:
    world = StackWorld(1, nodes=2)
    world.requests = 0
    world.deliveries.follow([])
    world.deliveries.follow = lambda connected: None  # its rule does not know that proxies get certificates
    change(world, world.snapshot.cluster, spec={"proxy": {"constraints": ["node.id==n2"]}, "acme": ACME})
    with opened(world) as made:
        yield made


@pytest.fixture
def internet(terminal: CommandLine, monkeypatch: pytest.MonkeyPatch) -> Internet:
    return Internet(terminal, monkeypatch)


def create_secret(terminal: CommandLine, name: str, text: str) -> None:
    Path(name).write_text(text)
    terminal.enter(f"swarmctl secret create {name} {name}")


@follows("sites:*")
def test_a_missing_record_is_added(terminal: CommandLine, internet: Internet, finding: str) -> None:
    internet.addresses = []
    internet.route()
    with advised(terminal, finding, f"add an A record for {SHOP}"):
        internet.addresses = [PROXY]
    assert internet.has_issued()


@follows("sites:*")
def test_another_resolver_is_chosen(terminal: CommandLine, internet: Internet, finding: str) -> None:
    internet.has_resolver = False
    internet.route()
    with advised(terminal, finding) as advice:
        advice.enter("--acme-resolver", IP=RESOLVER)
    assert internet.has_issued()


@follows("sites:*")
def test_the_check_is_turned_off_behind_nat(terminal: CommandLine, internet: Internet, finding: str) -> None:
    internet.is_open = False
    internet.route()
    with advised(terminal, finding) as advice:
        advice.enter("--no-acme-check")
    assert internet.has_issued()


@follows("sites:*")
def test_a_failed_order_is_repeated(terminal: CommandLine, internet: Internet, finding: str) -> None:
    internet.issues = False
    internet.route()
    internet.world.run(70)  # after the second failure, the swarm waits for ten minutes
    internet.issues = True
    with advised(terminal, finding) as advice:
        advice.enter("route renew")
    assert internet.has_issued()


@follows("sites:*")
def test_a_wildcard_gets_a_dns_provider(terminal: CommandLine, internet: Internet, finding: str) -> None:
    internet.route("*.example.com")
    with advised(terminal, finding, "store lines such as provider=cloudflare") as advice:
        create_secret(terminal, "dns", RIGHT_TOKEN)
        advice.enter("--acme-dns-secret", SECRET="dns")
    assert internet.has_issued("*.example.com")


@follows("sites:*")
def test_an_expiring_certificate_of_the_user_is_replaced(
    terminal: CommandLine, internet: Internet, finding: str
) -> None:
    def pem(age: float) -> str:
        issued = internal_ca.issue_certificates(world.snapshot.cluster.site_keys, ["own.test"], world.now - age)[
            "own.test"
        ]
        return (issued.chain_pem + issued.private_key_pem).decode()

    world = internet.world
    internet.route()
    create_secret(terminal, "own", pem(80 * DAY))
    terminal.enter("swarmctl service update --domain-add own.test,port=80,certificate=own web")
    Path("new.pem").write_text(pem(0))
    with advised(terminal, finding) as advice:
        advice.enter("secret update", FILE="new.pem")


@follows("swarm:proxy-dns")
def test_the_token_of_the_dns_provider_is_replaced(terminal: CommandLine, internet: Internet, finding: str) -> None:
    async def is_healthy(address: str) -> bool:
        return True

    world, problems = internet.world, terminal.api.observer.stale_records
    create_secret(terminal, "dns", WRONG_TOKEN)
    change(world, world.snapshot.nodes["n2"], spec={"labels": {ADDRESS_LABEL: PROXY}})
    terminal.enter("swarmctl swarm update --acme-dns-secret dns --proxy-dns proxies.example.com")
    terminal.lead(DnsRecordKeeper(world.store, world.clock, problems, client=internet.client, check=is_healthy).run())
    internet.route()
    world.run(20)
    Path("token").write_text(RIGHT_TOKEN)
    with advised(terminal, finding) as advice:
        advice.enter("secret update", FILE="token")
    assert internet.provided == [PROXY]


@follows("certificate:ca-expiring")
def test_the_ca_is_rotated(terminal: CommandLine, finding: str) -> None:
    def renew() -> None:
        """As agents do when the managers send them another CA."""
        current = authorities(world.snapshot.cluster.ca.certificate_pem)[0]
        for node in world.snapshot.nodes:
            if node.description.certificate_authority != current:
                change(world, node, description={"certificate_authority": current})
        world.after(2, renew)

    world = terminal.world
    change(world, world.snapshot.cluster, ca=RootAuthority.create("c", world.now - CA_VALIDITY + 30 * DAY).state())
    renew()
    keeper = RotationFinisher(
        world.store, terminal.leader.transactions, clock=world.clock, new_secret=secrets.token_hex
    )
    terminal.lead(keeper.run())
    with advised(terminal, finding) as advice:
        advice.enter("--rotate")
    assert not is_rotating(world.snapshot.cluster)
