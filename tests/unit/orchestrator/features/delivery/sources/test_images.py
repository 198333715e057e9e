"""A stack follows its images: the command line, the real API and controllers, and a registry that the test sets."""

import pytest
from swarm.basics.errors import DeadlineExceeded, Unavailable
from swarm.rules.feature_levels import RESTORED_LABEL
from swarm.v1.stacks_pb2 import RELEASE_STATE_WAITING

from orchestrator.console.pages.source import source_parts
from orchestrator.core.store import Update, copy_of, kinds
from orchestrator.features.delivery.releases import candidates
from orchestrator.features.delivery.requests.ledger import RequestLedger
from orchestrator.features.findings.stacks.sources import source_findings
from tests.support.cli.followed_images import BAD, NEW, NEWER, digests, following
from tests.support.cli.releases import COMPOSE, Swarm, swarm
from tests.support.managers.api import DIGEST
from tests.support.waiting import eventually

__all__ = ["following", "swarm"]

pytestmark = pytest.mark.slow


def findings(swarm: Swarm) -> list[str]:
    return [each.kind for each in source_findings(swarm.api.snapshot)]


def test_by_default_a_new_image_is_only_a_finding(swarm: Swarm) -> None:
    assert "web:1: up to date" in swarm.run("stack follow-images s")
    swarm.api.images["web:1"] = NEW
    assert "web:1: 1111111 is available" in swarm.run("source sync s")
    assert (findings(swarm), digests(swarm)) == (["new-image"], [DIGEST, DIGEST])
    assert "image available" in swarm.run("source ls")
    swarm.deploy(COMPOSE)
    eventually(lambda: not findings(swarm))
    swarm.run("stack follow-images --off s")
    assert not swarm.api.snapshot.table(kinds.SOURCE)


def test_the_age_counts_from_the_first_sighting_of_a_digest(swarm: Swarm) -> None:
    def after(days: int, digest: str | Exception) -> str:
        async def wait() -> None:
            swarm.api.clock.advance(days * 86400)

        swarm.served.run(wait())
        swarm.api.images["web:1"] = swarm.api.images["app:1"] = digest
        return swarm.run("source sync s")

    swarm.run("stack follow-images --release --min-age 3d --service web s")
    worker = copy_of(swarm.api.snapshot.services.by_name("s_worker"))
    assert "1111111 waits until" in after(5, NEW)
    assert "2222222 waits until" in after(2, NEWER)
    assert "2222222 waits until" in after(2, NEWER)
    assert "cannot be looked up: it is down" in after(2, Unavailable("it is down"))
    assert (findings(swarm), digests(swarm)) == (["image-unreachable"], [DIGEST, DIGEST])
    after(0, NEWER)
    assert (findings(swarm), digests(swarm)) == ([], [NEWER, DIGEST])
    assert swarm.history()[0] == "2|current|web"
    assert swarm.api.snapshot.services.by_name("s_worker").revision_id == worker.revision_id


def test_a_digest_that_failed_is_never_retried_and_holds_up_no_other_image(swarm: Swarm) -> None:
    swarm.api.images |= {"app:1": BAD, "web:1": NEW}
    swarm.run("stack follow-images --release s")
    eventually(lambda: digests(swarm) == [NEW, DIGEST])
    assert "is not retried: " in swarm.run("source sync s")
    assert findings(swarm) == ["image-failed"]
    swarm.api.images["app:1"] = NEWER
    swarm.run("source sync s")
    assert (digests(swarm), findings(swarm)) == ([NEW, NEWER], [])
    swarm.api.images["app:1"] = BAD
    assert "is not retried" in swarm.run("source sync s")
    assert [line.split("|")[1] for line in swarm.history()].count("rolled back") == 1


@pytest.mark.parametrize("rollback", ["stack rollback -q s", "service rollback -q s_web"])
def test_a_digest_that_a_user_rolled_back_stays_away(swarm: Swarm, rollback: str) -> None:
    swarm.api.images["web:1"] = NEW
    swarm.run("stack follow-images --release s")
    assert digests(swarm) == [NEW, DIGEST]
    swarm.run(rollback)
    assert ("paused" in findings(swarm)) == rollback.startswith("stack")
    swarm.run("source resume s")
    assert "is not retried" in swarm.run("source sync s")
    assert digests(swarm) == [DIGEST, DIGEST]


def test_nothing_is_polled_on_standby(swarm: Swarm) -> None:
    def set_standby(*, on: bool) -> None:
        assert swarm.api.snapshot.cluster
        cluster = copy_of(swarm.api.snapshot.cluster)
        cluster.spec.labels.clear()
        cluster.spec.labels.update({RESTORED_LABEL: "yes"} if on else {})
        swarm.served.commit([Update(cluster)])

    set_standby(on=True)
    swarm.api.images["web:1"], asked = NEW, len(swarm.api.asked)
    assert "swarm resume" in swarm.run("stack follow-images --release s")
    assert "polling" in swarm.run("source show s")
    assert len(swarm.api.asked) == asked
    set_standby(on=False)
    eventually(lambda: digests(swarm) == [NEW, DIGEST])


def test_a_release_has_the_rights_of_the_team(swarm: Swarm) -> None:
    swarm.run("stack follow-images --release s")
    swarm.run("team create s")
    swarm.api.images["web:1"] = NEW
    assert "team has changed" in swarm.run("source sync s")
    swarm.run("source rm s")
    swarm.api.images["web:1"] = DIGEST
    swarm.deploy(COMPOSE.replace("'web:1',", "'web:1', cap_add: [NET_ADMIN],"))
    swarm.api.images["web:1"] = NEW
    assert "may not use cap-add" in swarm.run("stack follow-images --release s")
    assert (findings(swarm), digests(swarm)) == (["image-refused"], [DIGEST, DIGEST])
    swarm.run("team update --allow-add cap-add=NET_ADMIN s")
    swarm.run("source sync s")
    assert digests(swarm) == [NEW, DIGEST]


def test_wrong_options_are_refused(swarm: Swarm) -> None:
    assert "deploy one first" in swarm.run("stack follow-images other", 10)
    assert 'no service "wbe"' in swarm.run("stack follow-images --service wbe s", 10)
    assert "does not follow" in swarm.run("stack follow-images --off s", 3)
    for flags in ("--interval 1s", "--min-age soon", "--off --release"):
        assert "Error: " in swarm.run(f"stack follow-images {flags} s", 2)
    assert not swarm.api.snapshot.table(kinds.SOURCE)


def test_a_release_keeps_what_other_commands_have_changed(swarm: Swarm) -> None:
    swarm.run("service scale --detach s_web=2")
    swarm.run("service stop --detach s_worker")
    swarm.api.images |= {"app:1": NEW, "web:1": NEW}
    swarm.run("stack follow-images --release s")
    eventually(lambda: digests(swarm) == [NEW, NEW])
    web, worker = sorted(swarm.api.snapshot.services, key=lambda service: service.spec.name)
    assert (web.spec.mode.replicated.replicas, bool(worker.stopped)) == (2, True)


def test_images_and_a_repository_share_a_source(swarm: Swarm) -> None:
    """No loop polls the repository here."""
    swarm.api.images["web:1"] = Unavailable("<b>down")
    swarm.run("stack follow-images s")
    assert "deploy key" in swarm.run("stack follow --detach git@git.test:s.git s")
    (source,) = swarm.api.snapshot.table(kinds.SOURCE)
    assert source.spec.url and source.spec.HasField("images")
    page = "".join(source_parts(source, 0.0, may_change=True))
    assert "image unreachable" in page and "&lt;b&gt;down" in page
    swarm.run("stack follow-images --off s")
    assert "git.test" in swarm.run("source ls") and not findings(swarm)


def test_a_new_image_follows_the_policy_of_its_stack(swarm: Swarm) -> None:
    """The test gives the verdicts, because no keeper of clones runs here."""
    swarm.deploy(COMPOSE + "x-release: {rehearse: true, checks: {web: smoke}}")
    swarm.api.images["web:1"] = NEW
    assert "1111111 is request 3" in swarm.run("stack follow-images --release s")
    (rehearsal,) = map(copy_of, swarm.api.snapshot.releases.running_rehearsals())
    assert rehearsal.rehearsal.spec.checks[0].command == ["smoke"]
    candidates.end_rehearsal_with_error(rehearsal, DeadlineExceeded("the check fails"))
    swarm.served.commit([Update(rehearsal)])
    eventually(lambda: findings(swarm) == ["image-refused"])

    assert "1111111 is request 4" in swarm.run("source sync s")
    (rehearsal,) = map(copy_of, swarm.api.snapshot.releases.running_rehearsals())
    rehearsal.state, rehearsal.error = RELEASE_STATE_WAITING, "there is no way back"
    swarm.served.commit([Update(rehearsal)])
    assert "request 4: there is no way back" in swarm.run("source sync s")
    assert (findings(swarm), len(swarm.history())) == (["needs-approval"], 1)
    swarm.run("stack approve s 4")
    assert swarm.run("audit -f action=approve --format {{.Name}}").split() == ["s"]
    assert "web:1: up to date" in swarm.run("source sync s") and not findings(swarm)


@pytest.mark.parametrize("command", ["source sync --detach s", "service update --detach --image app:2 s_web"])
def test_status_drops_an_outdated_refusal_while_another_request_holds_up_the_poll(swarm: Swarm, command: str) -> None:
    swarm.deploy(COMPOSE + "x-release: {rehearse: true}")
    swarm.api.images["web:1"] = NEW
    swarm.run("stack follow-images --release s")
    (rehearsal,) = map(copy_of, swarm.api.snapshot.releases.running_rehearsals())
    candidates.end_rehearsal_with_error(rehearsal, DeadlineExceeded("the check fails"))
    swarm.served.commit([Update(rehearsal)])
    eventually(lambda: findings(swarm) == ["image-refused"])
    swarm.deploy(COMPOSE.replace("app:1", "app:2"), "--rehearse --detach")  # it never ends here
    assert findings(swarm) == ["image-refused"]
    swarm.run(command)
    assert findings(swarm) == []


def test_the_flag_of_a_source_rehearses_images(swarm: Swarm) -> None:
    swarm.run("stack follow-images --release s")
    swarm.api.images["web:1"] = NEW
    (source,) = map(copy_of, swarm.api.snapshot.table(kinds.SOURCE))
    source.spec.rehearse = True
    swarm.served.commit([Update(source)])
    eventually(lambda: len(swarm.api.snapshot.releases) > 1)
    assert swarm.api.snapshot.releases.rehearsals_of("s")


def test_a_request_that_waits_for_approval_stops_no_poll_and_status_names_the_image(swarm: Swarm) -> None:
    swarm.deploy(COMPOSE.replace("app:1", "app:2"), "--rehearse --detach")
    (rehearsal,) = map(copy_of, swarm.api.snapshot.releases.running_rehearsals())
    rehearsal.state, rehearsal.error = RELEASE_STATE_WAITING, "there is no way back"
    swarm.served.commit([Update(rehearsal)])
    swarm.api.images["web:1"] = NEW
    assert "1111111 is available" in swarm.run("stack follow-images --release s")
    waiting, image = source_findings(swarm.api.snapshot)
    assert image.problem == "can update web:1, but request 2 must be approved first" and image.advice == waiting.advice
    swarm.run("stack approve -q s 2")
    eventually(lambda: digests(swarm)[-2:] == [NEW, DIGEST] and not findings(swarm))  # the others are of the clone


def test_an_image_whose_rehearsals_have_no_verdict_gets_three(swarm: Swarm) -> None:
    swarm.deploy(COMPOSE + "x-release: {rehearse: true}")
    swarm.api.images["web:1"] = NEW
    swarm.run("stack follow-images --release s")
    for attempt in range(1, 4):
        (rehearsal,) = map(copy_of, eventually(lambda: list(swarm.api.snapshot.releases.running_rehearsals())))
        candidates.end_rehearsal_with_error(rehearsal, Unavailable("a task fits no node"))
        swarm.served.commit([Update(rehearsal)])
        eventually(lambda: findings(swarm) == ["image-refused"])
        request = RequestLedger(swarm.api.snapshot, "s").get(rehearsal.request)
        assert (request.number, request.attempts, request.HasField("retry_at")) == (3, attempt, attempt < 3)
        swarm.served.run(next_poll(swarm))
    assert len(swarm.api.snapshot.releases.rehearsals_of("s")) == 3


async def next_poll(swarm: Swarm) -> None:
    """An hour later. A change of the source makes the leader poll, and is no sync."""
    swarm.api.clock.advance(3600)
    (source,) = map(copy_of, swarm.api.snapshot.table(kinds.SOURCE))
    source.spec.images.interval.seconds += 3600
    await swarm.api.transactions.commit([Update(source)])
