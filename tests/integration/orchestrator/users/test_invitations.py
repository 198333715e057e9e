"""Invitations and tokens, from the command that prints them to the end of the session."""

import re
import shutil
import signal
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest
from swarm.basics.errors import InvalidArgument, ResourceExhausted, SwarmError, Unauthenticated
from swarm.identity.keys import new_key_and_request
from swarm.identity.peers import Role, TlsFiles
from swarm.v1 import users_pb2 as users
from swarm.v1.users_pb2_grpc import UsersStub

from orchestrator.client.aio import AsyncCaller
from orchestrator.client.login.addresses import parse_address
from orchestrator.client.login.connection import LoginPort, find_port
from orchestrator.client.session import Session
from orchestrator.client.target import Endpoint, Target
from orchestrator.core.identity.authority import DAY, RootAuthority, Subject
from tests.support.laptop import TIMEOUT, Laptop
from tests.support.managers.two_managers import Swarm
from tests.support.waiting import eventually

pytestmark = pytest.mark.slow
CSR = new_key_and_request("").csr_pem


def attempt(port: LoginPort, token: str, csr_pem: bytes = CSR, client_address: str = "") -> type:
    request = users.LogInRequest(csr_pem=csr_pem, token=token, client_address=client_address)
    try:
        return type(port.call(lambda stub: stub.LogIn, request))
    except SwarmError as error:
        return type(error)


def new_link(swarm: Swarm, files: TlsFiles) -> str:
    with closing(Session(Target(swarm.second.address, str(files.directory)).find())) as session:
        return session.managers(UsersStub).call(lambda stub: stub.CreateLink, users.CreateLinkRequest()).token


def test_an_invitation_logs_in_once_until_the_logout(swarm: Swarm, laptop: Laptop, tmp_path: Path) -> None:
    invitation = swarm.address("invite", "-q", "ann@example.com", "--team=shop", "--team=blog:view")
    foreign = replace(parse_address(invitation), digest=bytes(32))
    assert "another swarm" in laptop.refused("user", "login", str(foreign))
    assert "no name for a context" in laptop.refused("user", "login", invitation, "--name=a/b")
    assert laptop("user", "login", invitation) == "Logged in as ann@example.com (blog:view, shop:deploy)."
    assert "used already" in laptop.refused("user", "login", invitation)
    assert "blog:view, shop:deploy" in laptop("user", "whoami")
    laptop.refused("user", "update", "--admin", "ann@example.com")
    assert "has members (ann@example.com" in swarm.admin.refused("team", "rm", "blog")
    for record in (r"user invite +ann@", r"ann@example.com +login +invitation", "refused: login"):
        eventually(lambda record=record: re.search(record, swarm.admin("audit")))
    port, link = find_port(parse_address(invitation))[0], new_link(swarm, laptop.files("ann"))
    assert [attempt(port, link) for _ in "12"] == [users.LogInResponse, Unauthenticated]

    stolen = shutil.copytree(laptop.files("ann").directory, tmp_path / "stolen", symlinks=True)
    laptop("user", "logout")
    assert re.search("logged out.*new invitation", laptop.refused("service", "ls"))
    assert not any(key.exists() for key in laptop.directory.rglob("node.key"))
    assert "has ended" in laptop.refused(f"--host={swarm.second.address}", f"--tls={stolen}", "service", "ls")
    laptop("context", "rm", "--force", "ann")
    assert not laptop.files("ann").directory.exists()


def test_a_refused_command_creates_no_user(swarm: Swarm) -> None:
    for flags, message in (
        ((), "needs rights"),
        (("--team=none",), "was not found"),
        (("--team=shop:own",), "no membership"),
        (("--admin", "--expires=400d"), "--expires"),
        (("--admin", "--address=a/b"), "no address"),
    ):
        assert message in swarm.admin.refused("user", "invite", "nobody", *flags)
    assert "nobody" not in swarm.admin("user", "ls")


def test_of_simultaneous_uses_one_wins_and_a_bad_request_is_no_use(swarm: Swarm) -> None:
    address = parse_address(swarm.address("invite", "-q", "racer", "--team=shop"))
    port, _ = find_port(address)
    assert attempt(port, address.token, b"garbage") is InvalidArgument
    with ThreadPoolExecutor(4) as threads:
        outcomes = list(threads.map(lambda _: attempt(port, address.token), range(4)))
    assert (outcomes.count(users.LogInResponse), outcomes.count(Unauthenticated)) == (1, 3)


def test_guesses_are_limited_for_their_address_only(swarm: Swarm) -> None:
    address = parse_address(swarm.address("token", "patient", "--team=shop"))
    port, _ = find_port(address)
    assert any(attempt(port, "guess", client_address=f"2001:db8::{n}") is ResourceExhausted for n in range(500))
    assert attempt(port, "guess", client_address="192.0.2.1") is Unauthenticated
    assert attempt(port, address.token, client_address="2001:db8::1") is users.LogInResponse


def test_a_token_works_until_it_is_revoked_and_makes_no_link(swarm: Swarm, laptop: Laptop) -> None:
    old = swarm.address("token", "builder", "--team=shop")
    old_id = swarm.admin("user", "sessions", "-q", "builder")
    new = swarm.address("token", "builder")
    laptop("user", "login", "-", stdin=old)
    laptop("user", "logout")
    laptop("user", "login", old)
    with pytest.raises(SwarmError, match="personal login"):
        new_link(swarm, laptop.files("builder"))
    swarm.admin("user", "revoke", "builder", old_id)
    assert "has ended" in laptop.refused("service", "ls")
    assert "revoked" in laptop.refused("user", "login", old)
    swarm.admin("user", "update", "--disable", "builder")
    assert "disabled" in laptop.refused("user", "login", new)
    swarm.admin("user", "update", "--enable", "builder")
    laptop("user", "login", new)


@pytest.mark.parametrize(
    ("name", "change", "message"), [("gone", "rm", "has ended"), ("less", "update --no-admin", "lost rights")]
)
def test_open_streams_end_on_every_manager(swarm: Swarm, laptop: Laptop, name: str, change: str, message: str) -> None:
    laptop("user", "login", swarm.address("invite", "-q", name, "--admin", "--team=shop"))
    events = (f"--tls={laptop.files(name).directory}", "events", "--since=1h", "--follow")
    with (
        laptop.running(f"--host={swarm.first.address}", *events) as one,
        laptop.running(f"--host={swarm.second.address}", *events) as other,
    ):
        assert one.stdout.readline() and other.stdout.readline()
        swarm.admin("user", *change.split(), name)
        for stream in (one, other):
            assert stream.wait(TIMEOUT) == 6
            assert message in stream.stdout.read()


def test_a_manager_without_a_leader_stops_serving_users(swarm: Swarm, laptop: Laptop) -> None:
    laptop("user", "login", swarm.address("invite", "-q", "cut", "--team=shop"))
    swarm.first.process.send_signal(signal.SIGSTOP)
    try:
        eventually(lambda: "cannot confirm your rights" in laptop.refused("user", "whoami"), timeout=TIMEOUT, period=2)
    finally:
        swarm.first.process.send_signal(signal.SIGCONT)
    eventually(lambda: laptop("team", "ls"))


def outdate(files: TlsFiles, age: float) -> None:
    """Leaves only the session's token useful."""
    keys, then = new_key_and_request(""), time.time() - age
    authority = RootAuthority.create("other", then)
    chain = authority.issue(keys.csr_pem, Subject("old", Role.USER, session="x.0"), now=then, validity=DAY / 2)
    files.write(keys.key_pem, chain, authority.certificate_pem)


@pytest.mark.parametrize("age", [0.0, DAY], ids=["untrusted", "expired"])
async def test_commands_and_servers_renew_the_certificate(swarm: Swarm, laptop: Laptop, age: float) -> None:
    laptop("user", "login", swarm.address("invite", "-q", "away", "--team=shop"))
    files = laptop.files("away")
    outdate(files, age)
    assert "away" in laptop("user", "whoami")
    outdate(files, age)
    caller = AsyncCaller(lambda: [Endpoint("b", swarm.second.address, files.directory)])
    try:
        assert (await caller.call(lambda channel: UsersStub(channel).WhoAmI, users.WhoAmIRequest())).name == "away"
    finally:
        await caller.close()
