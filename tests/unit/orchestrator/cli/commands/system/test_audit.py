"""The audit log, from calls to `swarmctl audit`. tests/cluster/test_audit.py has the other ways in."""

import asyncio
from pathlib import Path
from unittest.mock import AsyncMock

import pytest
from swarm.audit.accounts import Account, account_in, own_account
from swarm.audit.calls import AuditedCall
from swarm.audit.methods import describe
from swarm.audit.queue import LONG_PAUSE, MAX_REFUSALS, AuditQueue
from swarm.basics.errors import InvalidArgument, Unavailable
from swarm.basics.packing import packed
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.identity.authorization import ALLOWED
from swarm.identity.peers import Role
from swarm.v1.audit_pb2 import Actor, AuditRecord
from swarm.v1.console_pb2 import CreateSiteCodeRequest
from swarm.v1.control_pb2 import CheckImagesRequest, CreateObjectRequest
from swarm.v1.monitoring_pb2 import SetMonitoringRequest
from swarm.v1.overview_pb2 import ListAuditRequest
from swarm.v1.stacks_pb2 import ReleaseFile

from orchestrator.core.store import Create, Store
from orchestrator.core.store.audit import OTHER_BYTES, AuditLog
from tests.support.cli.releases import COMPOSE, SECOND, Swarm, swarm
from tests.support.clock import ManualClock
from tests.support.managers.api import CONTEXT, Api
from tests.support.managers.marked_world import running_world

__all__ = ["swarm"]


def audit(swarm: Swarm, flags: str = "") -> list[str]:
    return swarm.run("audit --format {{.Action}}|{{.Name}}|{{.Details}} " + flags).splitlines()


def test_changes_are_recorded_once_with_the_names_of_fields_and_without_values(swarm: Swarm, tmp_path: Path) -> None:
    (tmp_path / "value").write_text("hunter2")
    swarm.run(f"secret create db {tmp_path}/value")
    swarm.run("service create -d --name web app")
    swarm.run("service update --dry-run --env-add A=1 web")
    swarm.run("service update -d --env-add A=hunter2 --label-add hunter2=1 web")
    swarm.run("service ls")
    swarm.run("service rm web")
    swarm.run("swarm join-token worker")
    assert audit(swarm) == [
        "secret create|db|",
        "service create|web|",
        "service update|web|labels, task.container.env",
        "service remove|web|",
        "join-tokens get||",
    ]
    assert audit(swarm, f"-f action=create -f name=w* -f user={own_account().name}") == ["service create|web|"]
    assert audit(swarm, "-f action=rm") == ["service remove|web|"]
    assert audit(swarm, "-f type=access") == audit(swarm, "-n 1")
    assert audit(swarm, "-f user=nobody") == audit(swarm, "--until 1") == []
    assert "not one of" in swarm.run("audit -f type=x", InvalidArgument.exit_code)
    restored = Store()
    restored.restore(swarm.api.snapshot.index, swarm.api.store.capture()())
    assert restored.audit.serialized_records() == swarm.api.store.audit.serialized_records()
    assert b"hunter2" not in b"".join(restored.audit.serialized_records())


@pytest.mark.slow
def test_the_record_of_a_service_names_the_command(swarm: Swarm) -> None:
    swarm.run("service create -q --name web --update-monitor 1ms --rollback-monitor 1ms v1")
    canary = "update -d --canary 1 --image v2"
    commands = ["stop -q", "start -q", canary, "rollback -q", canary, "promote -q", "rollback -q"]
    for command in commands:
        swarm.run(f"service {command} web")
    assert [each.partition("|")[0] for each in audit(swarm)[1:]] == [f"service {each.split()[0]}" for each in commands]


def test_what_the_leader_does_for_a_release_counts_for_its_user(swarm: Swarm, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SUDO_USER", "ann")
    swarm.deploy(COMPOSE)
    monkeypatch.setenv("SUDO_USER", "bob")
    swarm.deploy(SECOND.replace("web:1", "bad"), code=7)
    users = swarm.run("stack history --format {{.User}} s").split()
    assert [user.partition("@")[0] for user in users] == ["bob", "bob", "ann"]
    assert audit(swarm, "-f user=bob -f action=stack") == [
        "stack deploy|s|release 2",
        "stack rollback|s|release 3, automatically back to 1",
    ]
    assert len(audit(swarm, "-f user=bob -f name=s_worker")) == 2


def test_a_deployment_that_changes_only_the_policy_is_recorded(swarm: Swarm) -> None:
    swarm.deploy(COMPOSE)
    before = audit(swarm)
    swarm.deploy(COMPOSE + "x-release: {allow-egress: [all]}\n")
    assert "stack update|s|x-release" in audit(swarm)[len(before) :]


async def test_a_call_that_has_written_is_a_change_whatever_its_name_and_its_end() -> None:
    api, records = await Api().start(), []
    method, request = "/swarm.v1.Control/CheckImages", CheckImagesRequest()
    with pytest.raises(Unavailable), AuditedCall(Actor(user="ann"), method, records.append, request):
        await api.transactions.commit([Create(ReleaseFile(id="f1"))])
        raise Unavailable("no node answers")
    assert [(each.type, each.action) for each in records] == [("change", "images check")]


def test_a_long_log_comes_in_pages(swarm: Swarm) -> None:
    swarm.api.store.audit.add(AuditRecord(type="change", at={"seconds": 2}) for _ in range(1100))
    assert swarm.run("audit -q --since 1").split() == [str(number) for number in range(1, 1101)]
    assert "older records" in swarm.run("audit")


async def test_dockers_port_names_the_certificate_in_changes_and_refusals(tmp_path: Path) -> None:
    async with running_world(tmp_path) as world:
        await world.ask(world.certificate(Role.ADMIN, "ann"), "DELETE /configs/c1")
        await world.ask(world.certificate(Role.VIEWER, "vic"), "DELETE /secrets/s1")
        records = (await world.api.overview.ListAudit(ListAuditRequest(), CONTEXT)).records
    assert [(each.type, each.actor.user, each.actor.origin) for each in records] == [
        ("refusal", "vic", "docker"),
        ("change", "ann", "docker"),
    ]


@pytest.mark.virtual_time
async def test_a_flood_of_refusals_is_counted_in_few_entries_also_through_an_election() -> None:
    send = AsyncMock(side_effect=[Unavailable("no leader"), *[None] * 3])
    queue = AuditQueue(send, ManualClock(1.0))
    running = asyncio.create_task(queue.run())
    for number in range(1000):
        queue.add(AuditRecord(type="refusal", target=str(number)))
        await asyncio.sleep(2 * LONG_PAUSE / 1000)
    queue.add(AuditRecord(type="access", action="exec"))
    await cancel_and_wait(running)
    await queue.flush()
    batches = [call.args[0] for call in send.call_args_list[1:]]
    assert max(map(len, batches)) <= MAX_REFUSALS + 2 and batches[-1][-1].action == "exec"
    assert sum(record.count for batch in batches for record in batch) == 1001


def test_strangers_and_nodes_displace_only_their_own_records() -> None:
    log = AuditLog()
    log.add([AuditRecord(type="change"), AuditRecord(type="refusal")])
    before = log.serialized_records()
    for flood in ({"type": "refusal", "actor": {"role": "anonymous"}}, {"type": "change", "node": "w1"}):
        log.add(AuditRecord(detail="x" * 300, **flood) for _ in range(4000))
    assert log.serialized_records()[:2] == before and sum(map(len, log.serialized_records()[2:])) <= 2 * OTHER_BYTES


def test_every_method_has_a_description_whatever_its_request() -> None:
    assert all(describe(method, request).action for method in ALLOWED for request in (None, b"", b"\xff"))


def test_calls_have_the_names_of_their_commands() -> None:
    damaged = {"type_url": "/swarm.v1.FileSpec", "value": b"\xff"}
    nested = CreateObjectRequest()
    for _ in range(1000):
        nested = CreateObjectRequest(spec=packed(nested))
    for method, request, expected in (
        ("BuildHost/Solve", None, "image build|"),
        ("Control/ServiceLogs", None, "service logs|"),
        ("Users/CreateLink", None, "console open|"),
        ("Overview/SetMonitoring", SetMonitoringRequest(enabled=True), "monitoring enable|"),
        ("Overview/SetMonitoring", SetMonitoringRequest(), "monitoring disable|"),
        ("Overview/SetMonitoring", None, "monitoring set|"),
        ("Control/CreateObject", nested, "object create|"),
        ("SiteLogin/CreateSiteCode", CreateSiteCodeRequest(host="a.test"), "login|a.test"),
        ("Control/CreateObject", CreateObjectRequest(kind="secret", spec=damaged), "secret create|"),
    ):
        record = describe(f"/swarm.v1.{method}", request)
        assert f"{record.action}|{record.target}" == expected


def test_an_account_arrives_as_it_was_sent_or_not_at_all() -> None:
    account = Account("zoë o'n@host as root", "ssh")
    assert account_in(f"{account.user_agent} grpc-c/1") == account
    assert account_in(Account("a\nb").user_agent) == account_in("grpc-c/1") == Account()
