"""The advice for stacks that follow a repository or their images. The leader's real loops poll and deploy."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from swarm.basics.clock import duration
from swarm.basics.errors import NotFound, Unavailable
from swarm.v1.sources_pb2 import Source
from swarm.v1.types_pb2 import Task

from orchestrator.stacks.model import Stack
from tests.support.managers.api import DIGEST
from tests.support.simulations.advice.cases import advised, follows, opened
from tests.support.simulations.advice.command_line import CommandLine
from tests.support.simulations.control_plane.repository import Repository
from tests.support.simulations.control_plane.requests import RequestWorld, files
from tests.support.supervision import StrictSupervisor

pytestmark = pytest.mark.slow
NEW, BAD = (f"sha256:{digit * 64}" for digit in "12")
COMPOSE = "services: {worker: {image: 'app:1', networks: [back]}}\nnetworks: {back: {}}\n"


class Shop(RequestWorld):
    """Its nodes reject the digest BAD."""

    def _is_bad(self, task: Task) -> bool:
        revision = self.snapshot.revisions.get(task.revision_id)
        return super()._is_bad(task) or bool(revision and revision.spec.task.container.image_digest == BAD)

    def digest(self) -> str:
        (task,) = self.serving(self.service("worker").id)
        return self.snapshot.revisions[task.revision_id].spec.task.container.image_digest


class Git(Repository):
    """A deployment looks up the image of the worker, unless the source follows images."""

    def __init__(self, terminal: CommandLine) -> None:
        self.registry = terminal.api.images
        super().__init__(terminal.world, interval=duration(3600))

    def push(self, stack: Stack) -> str:
        """With a webhook: a restarted leader polls at once."""
        self.world.leader.restart()
        return super().push(stack)

    async def _submit(self, source: Source, deployment_id: str, stack: Stack) -> None:
        worker = next(spec for spec in stack.services if spec.name == "shop_worker").task.container
        if not source.spec.HasField("images"):
            worker.image_digest = self.registry.get(worker.image, DIGEST)
        await super()._submit(source, deployment_id, stack)


def commit(version: str, volume: str = "shop_data", **images: str) -> Stack:
    return files(version, None, volume, **{"worker": "app:1"} | images)


@pytest.fixture
def world() -> Shop:
    made = Shop(1)
    made.requests = 0
    return made


@pytest.fixture
def terminal(world: Shop) -> Iterator[CommandLine]:
    with opened(world) as made:
        yield made


@pytest.fixture
def git(terminal: CommandLine) -> Git:
    """Version B serves."""
    made = Git(terminal)
    push(made, commit("B"))
    assert terminal.world.production() == {"B"}
    return made


def push(git: Git, stack: Stack) -> None:
    git.push(stack)
    git.world.until_quiet()


# ------------------------------------------------------------------------------------------------------------ commits


@follows("source:unreachable")
def test_a_sync_after_the_git_server_is_back(terminal: CommandLine, git: Git, finding: str) -> None:
    git.push(commit("C"))
    commits, git.commits = git.commits, {}
    git.world.run(5)
    git.commits = commits
    with advised(terminal, finding) as advice:
        advice.enter("source sync")
    assert git.world.production() == {"C"}


@follows("source:superseded")
def test_a_sync_after_a_manual_deployment(terminal: CommandLine, git: Git, finding: str) -> None:
    git.world.submit(commit("C"))
    git.world.until_quiet()
    with advised(terminal, finding) as advice:
        advice.enter("source sync")
    assert git.world.production() == {"B"}


@follows("source:deployment-failed")
@pytest.mark.parametrize("pushes", [True, False])
def test_a_fix_or_a_sync_after_the_last_attempt(terminal: CommandLine, git: Git, finding: str, pushes: bool) -> None:
    git.build_error = NotFound("no such image")
    git.push(commit("C"))
    git.world.run(2700)
    git.build_error = None
    with advised(terminal, finding, "push a fix; or,") as advice:
        if pushes:
            git.push(commit("D"))
        else:
            advice.enter("source sync")
    assert git.world.production() == {"D" if pushes else "C"}


@follows("source:rolled-back")
@pytest.mark.parametrize("fix", ["B", "D"], ids=["revert", "new version"])
def test_a_fix_after_an_automatic_rollback(terminal: CommandLine, git: Git, finding: str, fix: str) -> None:
    push(git, commit("C", web="crashing"))
    with advised(terminal, finding, "push a fix"):
        git.push(commit(fix))
    assert git.world.production() == {fix}


@follows("source:rolled-back")
def test_a_fix_after_a_manual_rollback(terminal: CommandLine, git: Git, finding: str) -> None:
    push(git, commit("C"))
    terminal.enter("swarmctl stack rollback shop")
    terminal.enter("swarmctl source resume shop")
    with advised(terminal, finding, "push a fix"):
        git.push(commit("D"))
    assert git.world.production() == {"D"}


@follows("service:update-paused")
@pytest.mark.parametrize("is_paused", [False, True])
def test_corrected_files_after_a_failed_update(terminal: CommandLine, git: Git, finding: str, is_paused: bool) -> None:
    terminal.enter("swarmctl swarm update --no-safe-updates")
    push(git, commit("C", worker="crashing"))
    if is_paused:
        terminal.enter("swarmctl source pause shop")
    with advised(terminal, finding, "correct it in the stack's files, and push") as advice:
        if is_paused:
            advice.enter("source resume")
        git.push(commit("D"))
    assert git.world.production() == {"D"}


@follows("stack:needs-approval")
@pytest.mark.parametrize("approves", [True, False])
def test_an_approval_or_a_corrected_change(terminal: CommandLine, git: Git, finding: str, approves: bool) -> None:
    push(git, commit("C", "shop_new"))
    with advised(terminal, finding, "correct its files") as advice:
        if approves:
            advice.enter("stack approve")
        else:
            git.push(commit("D"))
    assert git.world.production() == {"C" if approves else "D"}


# ------------------------------------------------------------------------------------------------------------- images


def follow_images(terminal: CommandLine, found: str | Exception, flags: str = "--release") -> None:
    """The first poll finds this for `app:1`."""
    terminal.api.images["app:1"] = found
    terminal.lead(terminal.leader.service.follow_images(StrictSupervisor()))
    terminal.enter(f"swarmctl stack follow-images --interval 1h --service worker {flags} shop")
    terminal.world.until_quiet()


@pytest.fixture
def deployed(terminal: CommandLine) -> None:
    """The stack has only the worker, and no repository."""
    Path("compose.yaml").write_text(COMPOSE)
    terminal.enter("swarmctl stack deploy --prune shop")


@follows("source:new-image")
@pytest.mark.usefixtures("deployed")
def test_a_deployment_takes_a_new_image(terminal: CommandLine, world: Shop, finding: str) -> None:
    follow_images(terminal, NEW, "")
    with advised(terminal, finding) as advice:
        advice.enter("stack deploy")
    assert world.digest() == NEW


@follows("source:new-image")
def test_a_followed_stack_takes_a_new_image_and_keeps_it(terminal: CommandLine, git: Git, finding: str) -> None:
    follow_images(terminal, NEW, "")
    with advised(terminal, finding) as advice:
        advice.enter("service update")
        assert git.world.digest() == NEW
    push(git, commit("C"))
    assert (git.world.production(), git.world.digest()) == ({"C"}, NEW)


@follows("source:new-image")
def test_an_approval_frees_the_way_for_a_new_image(terminal: CommandLine, git: Git, finding: str) -> None:
    push(git, commit("C", "shop_new"))
    follow_images(terminal, NEW)
    with advised(terminal, finding) as advice:
        advice.enter("stack approve")
    assert (git.world.production(), git.world.digest()) == ({"C"}, NEW)


@follows("source:image-unreachable")
@pytest.mark.usefixtures("deployed")
def test_a_sync_after_the_registry_is_back(terminal: CommandLine, world: Shop, finding: str) -> None:
    follow_images(terminal, Unavailable("it is down"))
    terminal.api.images["app:1"] = NEW
    with advised(terminal, finding) as advice:
        advice.enter("source sync")
    assert world.digest() == NEW


@follows("source:image-refused")
def test_a_sync_after_a_failed_rehearsal_of_an_image(terminal: CommandLine, world: Shop, finding: str) -> None:
    Path("compose.yaml").write_text(COMPOSE + "x-release: {rehearse: true}")
    terminal.enter("swarmctl stack deploy --prune --no-rehearse shop")
    world.crashing_images["app:1"] = 0.5  # only tasks that start from now on
    follow_images(terminal, NEW)
    del world.crashing_images["app:1"]
    with advised(terminal, finding) as advice:
        advice.enter("source sync")
    assert world.digest() == NEW


@follows("source:image-failed")
@pytest.mark.usefixtures("deployed")
def test_a_fixed_image_after_a_failed_one(terminal: CommandLine, world: Shop, finding: str) -> None:
    follow_images(terminal, BAD)
    with advised(terminal, finding, "push a fixed image"):
        terminal.api.images["app:1"] = NEW
        world.run(3600)
    assert world.digest() == NEW
