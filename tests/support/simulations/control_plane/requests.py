"""A world in which users ask for releases and rollbacks, and change services by hand."""

from collections.abc import Callable

from swarm.v1 import types_pb2 as types
from swarm.v1.audit_pb2 import Actor
from swarm.v1.control_pb2 import UpdateServiceRequest
from swarm.v1.stacks_pb2 import Release, ReleaseCheck, ReleasePolicy

from orchestrator.api.services.requests import change_service
from orchestrator.core.store import copy_of
from orchestrator.features.delivery.releases.options import ReleaseOptions
from orchestrator.features.delivery.requests import deploying
from orchestrator.features.delivery.requests.history import describe_requests
from orchestrator.features.findings.stacks.sources import source_findings
from orchestrator.stacks.model import Stack
from orchestrator.wording.requests import stage_of
from tests.support.simulations.control_plane.clones import CloneWorld, with_database

POLICY = ReleasePolicy(rehearse=True, checks=[ReleaseCheck(service="web", command=["check"])])


def files(version: str, policy: ReleasePolicy | None = POLICY, volume: str = "shop_data", **images: str) -> Stack:
    stack = with_database(version, **images)
    stack.policy, stack.services[-1].task.container.mounts[0].source = policy, volume
    return stack


class RequestWorld(CloneWorld):
    def ask(self, decide: Callable[..., deploying.SubmittedRelease], number: int = 0, **options: bool) -> Release:
        caller = ReleaseOptions(actor=Actor(user=self.user))
        made = decide(self.snapshot, "shop", number, self.now, ids=self.new_id, options=caller, **options)
        for changes in made.commits:
            self._api(changes)
            self.deliver()
        self.until_quiet()
        return made.release

    def until_quiet(self) -> None:
        self.run(5)
        self.until_alone()
        self.run(1)

    def stages(self) -> list[str]:
        return [stage_of(each) for each in describe_requests(self.snapshot, "shop", self.now, self.store.audit)][::-1]

    def advice(self) -> list[str]:
        return [each.advice for each in source_findings(self.snapshot)]


def update(world, key: str, *variables: str, user: str = "bob", replicas: int = 0) -> int:
    """Returns the service's version. It also gives the service the newest secrets."""
    service = copy_of(world.service(key))
    container = service.spec.task.container
    container.env[:] = {entry.partition("=")[0]: entry for entry in (*container.env, *variables)}.values()
    for secret in container.secrets:
        secret.id = ""
    if replicas:
        service.spec.mode.replicated.replicas = replicas
    ask(world, key, user, spec=service.spec, version=service.meta.version)
    return world.service(key).meta.version


def ask(world, key: str, user: str, **fields) -> None:
    request = UpdateServiceRequest(reference=world.service(key).id, **fields)
    world._api(change_service(world.snapshot, request, world.now, ids=world.new_id, user=user).changes)


def failing_late(world, action=types.FAILURE_ACTION_ROLLBACK):
    """Only web changes, and it fails after 40 s."""
    world.crashing_images["late"] = 40.0
    stack = files("B", web="late")
    stack.services[1].update.monitor.seconds, stack.services[1].update.failure_action = 60, action
    return stack
