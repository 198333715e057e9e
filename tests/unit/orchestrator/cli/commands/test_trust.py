"""Trust rules against the real API and controllers. The agent's verifications are scripted."""

import asyncio
from pathlib import Path

import pytest
from swarm.basics.errors import InvalidArgument, PermissionDenied, Unavailable
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.specs.images.trust import rule_for
from swarm.v1 import control_pb2 as control
from swarm.v1.trust_pb2 import TrustRuleSpec

from orchestrator.core.store import kinds
from orchestrator.features.findings.workloads.trust import trust_findings
from tests.support.cli.releases import COMPOSE, Swarm, swarm
from tests.support.cli.signed_images import CREATE, DENIED, KEY, Agent, agent, digest_of
from tests.support.images.signing import Key
from tests.support.managers.api import web
from tests.support.waiting import eventually

__all__ = ["agent", "swarm"]


@pytest.mark.parametrize(
    ("image", "rule"),
    [
        ("reg.test/acme/shop:1", "reg.test/acme"),
        ("REG.test:0443/acme", "reg.test/acme"),
        ("reg.test/acme-labs/shop", "reg.test"),
        ("reg.test:5000/acme", "*"),
        ("index.docker.io/library/db", "db"),
        ("registry-1.docker.io:443/db", "db"),
        ("redis", "docker.io/library"),
        ("acme/shop", "*"),
    ],
)
def test_the_most_specific_rule_covers_every_spelling(image: str, rule: str) -> None:
    rules = [TrustRuleSpec(name=name) for name in ("*", "reg.test", "reg.test/acme", "db", "docker.io/library")]
    assert rule_for(rules, image, "").name == rule


def test_no_request_skips_an_enforced_rule_and_nothing_that_runs_stops(swarm: Swarm, agent: Agent) -> None:
    swarm.run(f"{CREATE} old app:1")
    swarm.run(f"trust add --key {agent.key} app")
    swarm.run("service scale -q old=2")
    swarm.run("service update -q --env-add A=1 old")
    with_step = web("new")
    with_step.task.pre_start.add(image="app:1")
    for method, request in (
        ("CreateOneOff", control.CreateOneOffRequest(reference="old")),
        ("CreateService", control.CreateServiceRequest(spec=with_step)),
    ):
        with pytest.raises(PermissionDenied, match="is not signed"):
            swarm.served.call(method, request)
    swarm.run("service update -q --image app:2 old")
    for line in (
        f"{CREATE} new app:1",
        f"{CREATE} new app:2@{digest_of('app:1')}",
        f"{CREATE} new --no-resolve-image app@{digest_of('app:1')}",
        "service update --image app:1 --canary 1 old",
        "service rollback old",
    ):
        assert "is not signed" in swarm.run(line, DENIED)
    assert "is not pinned" in swarm.run(f"{CREATE} new --no-resolve-image app:2", DENIED)

    swarm.run("service update -q --image app:3 old")
    agent.is_offline, swarm.api.images["app:4"] = True, Unavailable("down")
    assert "unreachable" in swarm.run(f"{CREATE} new app:4", DENIED)
    swarm.run("service rollback -q old")
    assert [service.spec.task.container.image for service in swarm.api.snapshot.services] == ["app:2"]


def test_a_keyless_rule_for_a_workflow_names_its_sources(swarm: Swarm) -> None:
    keyless = "trust add --replace app --issuer https://issuer.test --identity https://forge.test/acme/*"
    assert "reusable workflow" in swarm.run(keyless, InvalidArgument.exit_code)
    assert not list(swarm.api.snapshot.table(kinds.TRUST_RULE))
    swarm.run(f"{keyless} --source-repository *")
    assert [list(rule.spec.source_repositories) for rule in swarm.api.snapshot.table(kinds.TRUST_RULE)] == [[]]
    assert "write its URL" in swarm.run(f"{keyless} --source-repository acme/shop", InvalidArgument.exit_code)
    assert "Warning" not in swarm.run(f"{keyless} --source-repository https://forge.test/acme/shop --source-ref main")
    (rule,) = swarm.api.snapshot.table(kinds.TRUST_RULE)
    assert (rule.spec.source_repositories, rule.spec.source_refs) == (["https://forge.test/acme/shop"], ["main"])


def test_no_rollback_returns_to_an_unsigned_image(swarm: Swarm, agent: Agent) -> None:
    swarm.deploy(COMPOSE)
    swarm.run(f"trust add --key {agent.key} app")
    assert "trust rule" in swarm.deploy(COMPOSE.replace("app:1", "bad"), code=7)
    assert swarm.api.snapshot.services.by_name("s_worker").spec.task.container.image == "bad"
    swarm.deploy(COMPOSE.replace("app:1", "app:2"))
    history = swarm.history()
    assert "is not signed" in swarm.run("stack rollback --to 1 s", DENIED)
    assert "Nothing was deployed" in swarm.deploy(COMPOSE, code=DENIED)
    assert swarm.history() == history
    swarm.run(f"trust add --replace --warn --key {agent.key} app")
    assert "is not signed" in swarm.run("stack rollback -q --to 1 s")


def test_status_follows_the_rules_and_their_signers(swarm: Swarm, agent: Agent) -> None:
    async def start() -> asyncio.Task[None]:
        return asyncio.create_task(swarm.api.service.verify_needed_images())

    def problems() -> list[str]:
        return [each.problem.partition("its image ")[2] for each in trust_findings(swarm.api.snapshot)]

    swarm.run(f"{CREATE} a app:1")
    swarm.run(f"{CREATE} b app:2")
    verifying = swarm.served.run(start())
    swarm.run(f"trust add --key {agent.key} app")
    eventually(lambda: problems() == ["app:1 is not signed"])
    agent.key.write_text(Key().pem)
    swarm.run(f"trust add --replace --key {agent.key} app")
    assert "wrong signer" in swarm.run(f"{CREATE} c app:2", DENIED)
    eventually(lambda: problems() == ["app:1 is not signed", "app:2 has the wrong signer"])
    swarm.run("trust rm app")
    eventually(lambda: not len(swarm.api.snapshot.table(kinds.VERIFIED_IMAGE)))
    swarm.served.run(cancel_and_wait(verifying))


def test_a_bad_rule_gets_one_sentence(swarm: Swarm, agent: Agent, tmp_path: Path) -> None:
    (tmp_path / "cut").write_text(KEY[:60])
    (tmp_path / "private").write_text(KEY.replace("PUBLIC", "PRIVATE"))
    for flags, said in {
        "app": "give --key",
        "--identity ann app": "both --issuer and --identity",
        "--issuer github --identity ann app": "write its URL",
        f"--issuer https://a.test --identity ann --trusted-root {agent.key} app": "not a trusted_root.json",
        f"--key {tmp_path}/cut app": "not one public",
        f"--key {tmp_path}/private app": "not a public key",
        f"--key {agent.key} reg.test/app:1": "without a tag",
    }.items():
        assert said in swarm.run(f"trust add {flags}", InvalidArgument.exit_code)
    assert swarm.run("trust ls -q") == ""
