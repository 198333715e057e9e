"""What `stack restore` finds before it stops a service, against the real API and controllers. No node has backups."""

import asyncio
import random
from typing import Any

import pytest
from swarm.basics.clock import timestamp
from swarm.basics.errors import AlreadyExists, NotFound, PermissionDenied, SwarmError
from swarm.basics.names import STACK_LABEL
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.specs.storage.backup_sets import as_tags
from swarm.v1 import types_pb2 as types
from swarm.v1.control_pb2 import Backup, RestoreStackRequest, VolumeTransfer
from swarm.v1.stacks_pb2 import StackRestore
from swarm.v1.system_pb2 import PortConflictsResponse

from orchestrator.backups import restores
from orchestrator.core.queries.clones import stored_stack_or_empty
from orchestrator.core.store import Create, Update, copy_of, kinds
from tests.support.cli.releases import COMPOSE, SilentAgent, Swarm, swarm
from tests.support.cli.signed_images import CREATE, Agent, agent, digest_of
from tests.support.supervision import StrictSupervisor
from tests.support.waiting import eventually

__all__ = ["agent", "swarm"]

LATER = COMPOSE.replace("app:1", "app:2")


def with_web(settings: str, text: str = COMPOSE) -> str:
    return text.replace("'web:1'", f"'web:1', {settings}")


def backed_up(swarm: Swarm, then: str, later: str = LATER) -> RestoreStackRequest:
    """The request for a set that was made between two deployments."""
    swarm.deploy(then)
    spec = types.VolumeSpec(name="s_data", labels={STACK_LABEL: "s"})
    spec.backups.CopyFrom(types.BackupPlan(target="/backups", secret="vault"))
    vault = types.Secret(id="vault", number=1, spec={"name": "vault", "data": b"RESTIC_PASSWORD=x"})
    swarm.served.commit([Create(types.Volume(id="data", spec=spec)), Create(vault)])
    (release,) = swarm.api.snapshot.releases
    label = types.BackupSet(at=timestamp(2_000_000_000), volumes=["s_data"], release=1, release_id=release.id)
    swarm.deploy(later, "-q --prune")
    backup = Backup(id="1", contents_at=label.at, tags=as_tags(label))
    return RestoreStackRequest(name="s", volumes=[{"name": "s_data", "backup": backup}])


def plan(swarm: Swarm, request: RestoreStackRequest) -> StackRestore:
    dry = RestoreStackRequest(name=request.name, volumes=request.volumes, keeps_release=request.keeps_release)
    dry.dry_run = True
    return swarm.served.call("RestoreStack", dry)


def assert_refused(swarm: Swarm, request: RestoreStackRequest, kind: type[SwarmError], said: str) -> None:
    with pytest.raises(kind, match=said):
        plan(swarm, request)
    with pytest.raises(kind, match=said):
        swarm.served.call("RestoreStack", request)
    assert not stored_stack_or_empty(swarm.api.snapshot, "s").restore.id
    request.keeps_release = True
    assert not plan(swarm, request).release


def test_an_unsigned_image_is_refused(swarm: Swarm, agent: Agent) -> None:
    request = backed_up(swarm, COMPOSE)
    swarm.run(f"trust add --key {agent.key} app")
    assert_refused(swarm, request, PermissionDenied, "is not signed")


def test_an_image_from_before_its_rule_is_verified(swarm: Swarm, agent: Agent) -> None:
    request = backed_up(swarm, LATER, COMPOSE)
    swarm.run(f"trust add --key {agent.key} app")
    assert plan(swarm, request).release == 1
    assert swarm.api.snapshot.table(kinds.VERIFIED_IMAGE)


@pytest.mark.parametrize(
    ("setting", "flag", "said"),
    [
        ("ports: ['8080:80']", "--publish 8080:80", "port 8080/tcp is already published"),
        ("x-domains: ['shop.test,port=80']", "--domain shop.test,port=80", "shop.test"),
    ],
)
def test_what_another_service_has_taken_is_refused(swarm: Swarm, setting: str, flag: str, said: str) -> None:
    request = backed_up(swarm, with_web(setting))
    swarm.run(f"{CREATE} other {flag} app:1")
    assert_refused(swarm, request, AlreadyExists, said)


@pytest.mark.parametrize("kind", ["secret", "config", "network"])
def test_a_missing_external_object_is_refused(swarm: Swarm, kind: str) -> None:
    swarm.file.write_text("content")
    swarm.run("network create -d overlay shared" if kind == "network" else f"{kind} create shared {swarm.file}")
    then = (
        with_web(f"{kind}s: [shared]").replace("configs: {site: {content: one}}\n", "").replace("configs: [site], ", "")
    )
    request = backed_up(swarm, f"{then}{kind}s: {{shared: {{external: true}}}}\n")
    swarm.run(f"{kind} rm shared")
    assert_refused(swarm, request, NotFound, "shared")


def publishing(web: int, worker: int) -> str:
    return with_web(f"ports: ['{web}:80']").replace("'app:1'", f"'app:1', ports: ['{worker}:80']")


OWNER = with_web("ports: ['8080:80'], x-domains: ['shop.test,port=80'], volumes: ['up:/up']") + "volumes: {up: {}}"


@pytest.mark.parametrize(
    ("then", "later"),
    [
        (publishing(8080, 8081), publishing(8081, 8080)),
        (OWNER, OWNER.replace("  web:", "  front:")),
        (OWNER, OWNER.replace("  web:", "  other:").replace("  worker:", "  web:").replace("  other:", "  worker:")),
    ],
    ids=["exchanged ports", "renamed service", "exchanged roles"],
)
def test_what_the_stack_itself_still_holds_is_no_obstacle(swarm: Swarm, then: str, later: str) -> None:
    assert plan(swarm, backed_up(swarm, then, later)).release == 1


def test_the_steps_after_a_wait_for_a_port_are_checked_too(swarm: Swarm) -> None:
    swarm.file.write_text("content")
    swarm.run(f"secret create shared {swarm.file}")
    then = publishing(8080, 8081).replace("ports:", "secrets: [shared], ports:") + "secrets: {shared: {external: true}}"
    request = backed_up(swarm, then, publishing(8081, 8080))
    swarm.run("secret rm shared")
    assert_refused(swarm, request, NotFound, "shared")


def test_the_plan_warns_of_an_image_that_its_registry_has_lost(swarm: Swarm, agent: Agent) -> None:
    request = backed_up(swarm, COMPOSE)
    assert not plan(swarm, request).warnings
    swarm.api.images[f"app@{digest_of('app:1')}"] = swarm.api.images[f"app:1@{digest_of('app:1')}"] = NotFound("no")
    (warning,) = plan(swarm, request).warnings
    assert warning.startswith("tasks start only if a node still has the image app:1: ")


def test_the_plan_warns_of_an_own_image_without_a_holder(swarm: Swarm) -> None:
    request = backed_up(swarm, COMPOSE)
    request.keeps_release = True
    web = copy_of(swarm.api.snapshot.services.by_name("s_web"))
    web.spec.task.container.image_in_swarm = True
    swarm.served.commit([Update(web)])
    (warning,) = plan(swarm, request).warnings
    assert "no ready node keeps the image web:1" in warning


def test_the_plan_warns_of_a_port_that_a_program_uses(swarm: Swarm) -> None:
    class WithProgram(SilentAgent):
        def unary_unary(self, path: str, **_: Any) -> Any:
            response = PortConflictsResponse(conflicts=[{"port": 8080, "program": "nginx"}])
            return lambda *_, **__: asyncio.sleep(0, response)

    request = backed_up(swarm, with_web("ports: ['8080:80']"))
    swarm.api.service.agent_channel = lambda _: WithProgram()
    (warning,) = plan(swarm, request).warnings
    assert "port 8080/tcp is used by nginx" in warning


def test_the_leader_checks_again_when_the_backups_have_arrived(swarm: Swarm, monkeypatch: pytest.MonkeyPatch) -> None:
    async def arrived(method: Any, first: Any, answer: Any) -> VolumeTransfer:
        await answer(VolumeTransfer(ready=True))
        return VolumeTransfer(end=0)

    async def lead() -> asyncio.Task[None]:
        loop = restores.StackRestores(swarm.api.service.releases, swarm.api.service.agent_channel, random.Random(1))
        return asyncio.create_task(loop.run(StrictSupervisor()))

    monkeypatch.setattr(restores, "converse", arrived)
    swarm.served.call("RestoreStack", backed_up(swarm, with_web("ports: ['8080:80']")))
    swarm.run(f"{CREATE} other --publish 8080:80 app:1")
    leading = swarm.served.run(lead())
    try:
        eventually(lambda: stored_stack_or_empty(swarm.api.snapshot, "s").restore.error)
    finally:
        swarm.served.run(cancel_and_wait(leading))
    restore = stored_stack_or_empty(swarm.api.snapshot, "s").restore
    assert restore.stage == StackRestore.STAGE_FETCHING and "port 8080/tcp" in restore.error
    assert not any(service.stopped for service in swarm.api.snapshot.services)
