"""What the shop's team does. Each action ends with a repository whose newest commit is good, and should be served."""

import shutil
import tempfile
import threading
import time
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from pathlib import Path

from orchestrator.features.delivery.requests.states import FIRST_RETRY
from tests.soak import advice, observing, rules
from tests.soak.clients import ORDERS, UPLOADS, Clients, stored, version_of, write
from tests.soak.facts import Push, Report, Span
from tests.soak.limits import CONVERGENCE, RELEASE, UNTIMED, Stuck
from tests.soak.plan import SHOP, Action, Kind, Round
from tests.soak.promises import Promise, Trial
from tests.soak.shop import DOMAIN, Shop, set_version
from tests.support import postgres_ha, production
from tests.support.production import edit
from tests.support.waiting import eventually

PREVIEW = f"{SHOP}-preview"
BUILDING = ("", "queued", "building", "interrupted")  # states of a commit
UNDECIDED = (*BUILDING, "rehearsing", "releasing", "retrying")
# The front page only counts the orders, so it takes the check to find this.
DROP_COLUMN = """from django.db import migrations


class Migration(migrations.Migration):
    dependencies = [("shop", "0001_initial")]
    operations = [migrations.RemoveField("Order", "item")]
"""


def volumes_of(shop: Shop) -> dict[str, str]:
    """The volumes with copies and backups, by the client that writes to them."""
    return {UPLOADS: f"{SHOP}_uploads"} | ({} if shop.has_standbys else {ORDERS: f"{SHOP}_data"})


class Team:
    """The action of one round. It runs in a thread of its own, while the round injects and heals its faults."""

    def __init__(self, shop: Shop, clients: Clients, round_: Round, report: Report, version: str) -> None:
        self._shop, self._lab, self._clients, self._round, self._report = shop, shop.lab, clients, round_, report
        self._project, self._new = shop.repository.directory, f"r{round_.number}"
        self.version = version  # of the newest good request
        self.discarded: dict[str, Span] = {}  # the writes that the team gave up on purpose, by client
        self.under_way, self.healed, self.cancelled = threading.Event(), threading.Event(), threading.Event()

    def act(self) -> None:
        """Raises Stuck."""
        actions = {
            Action.PUSH: self._release,
            Action.PUSH_TWICE: self._push_twice,
            Action.REVERT: self._revert_early,
            Action.ROLLBACK: self._roll_back,
            Action.LOAD: self._release_under_load,
            Action.DROP_COLUMN: self._drop_column,
            Action.LOSE_PAGE: self._lose_page,
            Action.RENAME_VOLUME: self._rename_volume,
            Action.PREVIEW: self._preview,
            Action.PROVE: self._prove,
            Action.PASSWORD: self._change_password,
            Action.UPGRADE: self._upgrade,
            Action.RESTORE: self._restore,
        }
        actions[self._round.action]()

    # --------------------------------------------------------------------------------------------------- good pushes

    def _release(self) -> None:
        began, commit = time.time(), self._push(self._new)
        self.version = self._new
        push = self._outcome(commit)
        if push.state == "waiting" and (
            self._round.action == Action.UPGRADE or self._could_not_try_rollback(push, began)
        ):
            self._approve()
            push = self._outcome(commit)
        self._report.trials += rules.rehearsed(replace(push, version=self._new, seconds=time.time() - began))
        self._insist(push, commit)

    def _could_not_try_rollback(self, push: Push, since: float) -> bool:
        """Whether a full disk has made production crash, and the push waits only because of that."""
        problems = (problem for each in self._clients.readings if each.span.began > since for problem in each.problems)
        has_crashed = any(each.kind == "crashing" and each.name.startswith(f"{SHOP}_") for each in problems)
        is_disk_full = any(each.kind == Kind.FULL_DISK for each in self._round.faults)
        return is_disk_full and has_crashed and push.error.endswith("fails before the update")

    def _push_twice(self) -> None:
        self._push(f"{self._new}-overtaken")
        self._release()

    def _revert_early(self) -> None:
        self._push(self._new)
        self._revert()

    def _roll_back(self) -> None:
        earlier, number = self.version, observing.releases(self._lab, SHOP)[0].number
        self._release()
        self._command(f"stack rollback --to={number} {SHOP}")
        self.version = earlier
        self._report.trials += rules.settled(SHOP, earlier, self._await(self._clients.shop_versions))
        self._revert(then=f"source resume {SHOP}")

    def _release_under_load(self) -> None:
        with self._clients.crowd():
            self._release()

    def _change_password(self) -> None:
        """By the steps of docs/guides/releasing.md#change-a-databases-password."""
        password = self._shop.settings["DB_PASSWORD"] = f"password-{self._new}"
        self._shop.write_settings(self._project)
        edit(compose := self._project / "compose.yaml", "rehearse: true", "rehearse: false")
        commit, self.version = self._push(self._new), self._new
        if (state := self._outcome(commit).state) != "waiting":
            raise Stuck(f"the push that ends the rehearsals is {state}, and does not wait")
        roles = ("postgres", "replicator") if self._shop.has_standbys else ("postgres",)
        statements = "".join(f"ALTER ROLE {role} PASSWORD '{password}';" for role in roles)
        self._await(self.healed.is_set)  # or the approval would wait for that, while the site is down
        self._shop.sql(self._shop.primary(), statements)
        self._approve()
        self._insist(self._outcome(commit), commit)
        edit(compose, "rehearse: false", "rehearse: true")
        self._new += "-rehearsed"
        self._release()

    def _upgrade(self) -> None:
        """Debian has one version of PostgreSQL, so the new image has the same programs."""
        before, line = self._shop.primary(), f"\nENV PG_VERSION=15.{self._round.number}\n"
        if self._shop.has_standbys:
            with (self._project / "postgres-ha/Dockerfile").open("a") as file:
                file.write(line)
        else:
            image, compose = f"{production.POSTGRES}.{self._round.number}", self._project / "postgres.yaml"
            with tempfile.TemporaryDirectory() as context:
                Path(context, "Dockerfile").write_text(f"FROM {production.POSTGRES}{line}")
                self._lab.swarmctl("image", "build", "--tag", image, context, timeout=RELEASE)
            edit(compose, compose.read_text().partition("image: ")[2].split()[0], image)
        self._release()
        if self._await(self._shop.primary).id == before.id:
            self._report.violations.append("the upgrade is served, but the old database still runs")

    # ---------------------------------------------------------------------------------------------------- bad pushes

    def _drop_column(self) -> None:
        (self._project / "app/shop/migrations/0002_drop_item.py").write_text(DROP_COLUMN)
        self._push_flaw()

    def _lose_page(self) -> None:
        edit(self._project / "app/shop/urls.py", 'path("", index)', 'path("home", index)')
        self._push_flaw()

    def _rename_volume(self) -> None:
        if self._shop.has_standbys:
            edit(self._project / "postgres-ha/compose.yaml", "{{.Service.Name}}-", "{{.Service.Name}}-new-")
        else:
            edit(self._project / "postgres.yaml", "data:", "rows:")
        self._push_flaw()

    def _push_flaw(self) -> None:
        push = self._outcome(self._push(self._new))
        flawed = replace(push, version=self._new, flaw=self._round.action, was_disturbed=bool(self._round.faults))
        self._report.trials += rules.rehearsed(flawed)
        self._revert()

    # -------------------------------------------------------------------------------------------- clones and backups

    def _preview(self) -> None:
        site = replace(self._clients.shop, domain=f"preview.{DOMAIN}")
        before, inside = self._mark("before"), f"{self._new}-in-preview"
        with tempfile.TemporaryDirectory() as directory:
            branch = shutil.copytree(self._project, Path(directory, "branch"))
            set_version(branch, self._new)
            self._shop.write_settings(branch, DOMAIN=site.domain)
            self.under_way.set()
            self._command(f"stack deploy -c {branch}/compose.yaml --data-from={SHOP} --expires=1h {PREVIEW}")
        self._await(self.healed.is_set)
        if not self._round.faults:  # a clone's volumes have no copies, so it need not survive a host
            self._report.trials += rules.settled(PREVIEW, self._new, {self._await(lambda: version_of(site))})
            for what in (ORDERS, UPLOADS):
                self._await(partial(write, site, what, inside))
                if any(before not in stored(site, what) for _ in range(4)):  # from each replica
                    self._report.violations.append(f"the preview lacks production's {what}")
                if inside in stored(self._clients.shop, what):
                    self._report.trials.append(Trial(Promise.CLONES, f"the preview wrote to production's {what}"))
        self._command(f"stack rm {PREVIEW}")

    def _prove(self) -> None:
        self._back_up()
        if self._shop.has_standbys:
            self._command(f"service restart {postgres_ha.ARCHIVE}")
        proof = "stack", "deploy", "-c", f"{self._project}/compose.yaml", "--rehearse-only", "--from-backups", SHOP
        done = self._lab.run(*proof, timeout=RELEASE)
        self._report.step(done.stdout + done.stderr)
        violation = f"the proof of good backups failed: {done.stderr[-500:]}" if done.returncode else ""
        self._report.trials.append(Trial(Promise.PROOF, violation))

    def _restore(self) -> None:
        before, began = self._mark("before"), time.time()
        self._back_up()
        after = self._mark("after")
        for what, volume in volumes_of(self._shop).items():
            self._lab.swarmctl("volume", "restore", "--at=latest", "--restart", volume, timeout=RELEASE)
            self.discarded[what] = Span(began, time.time())
            found = self._await(partial(stored, self._clients.shop, what))
            self._report.trials += rules.restored(what, found, before, after)

    def _back_up(self) -> None:
        for volume in volumes_of(self._shop).values():
            self._lab.swarmctl("volume", "backups", "--now", volume, timeout=RELEASE)

    def _mark(self, word: str) -> str:
        """Writes an order and an upload, and returns their name."""
        for what in (ORDERS, UPLOADS):
            self._await(partial(write, self._clients.shop, what, f"{self._new}-{word}"))
        return f"{self._new}-{word}"

    # ---------------------------------------------------------------------------------------------- Git and commands

    def _push(self, version: str) -> str:
        """Returns the commit when its rehearsal has begun."""
        set_version(self._project, version)
        commit = self._shop.repository.push({}, version)
        self._report.step(f"pushed {version} as {commit[:7]}")
        if not self._round.after_submission:
            self.under_way.set()
        self._await(lambda: self._look(commit).state not in BUILDING)
        self.under_way.set()
        return commit

    def _revert(self, then: str = "") -> None:
        self._shop.repository.git("revert", "--no-commit", "HEAD")
        commit = self._shop.repository.push({}, "Revert")
        self._report.step(f"pushed a revert as {commit[:7]}")
        if then:
            self._command(then)
        self._insist(self._outcome(commit), commit)

    def _insist(self, push: Push, commit: str) -> None:
        """A good commit that is not served needs a person, or the following rounds would release it by accident."""
        if push.state != "served":
            violation = f"the newest commit {commit[:7]} is good, but its state is {push.state}: {push.error}"
            self._report.trials.append(Trial(Promise.NEWEST, violation))
            self._await(self.healed.is_set)
            if self._lab.run("source", "sync", SHOP, timeout=RELEASE).returncode:
                raise Stuck(f"`source sync` does not deploy {commit[:7]} either")

    def _approve(self) -> None:
        """By the command that `status` names. The team expects the downtime."""
        self._await(self.healed.is_set)
        for problem in observing.problems(self._lab, self._clients.manager):
            if problem.name == SHOP:
                self._report.step(f"status says: {problem}; it advises: {problem.advice}")
                self._report.trials += advice.follow(self._lab, self._clients, problem, UNTIMED)

    def _outcome(self, commit: str) -> Push:
        def decided() -> Push:
            return self._await(lambda: (found := self._look(commit)).state not in UNDECIDED and found)

        if (push := decided()).state != "served" and self._round.faults:  # the swarm may not know of them yet
            self._await(self.healed.is_set)
            time.sleep(FIRST_RETRY)
            push = decided()
        self._report.step(f"{commit[:7]} is {push.state}: {push.error}")
        return push

    def _look(self, commit: str) -> Push:
        return observing.push(self._lab, self._clients.manager, commit)

    def _command(self, line: str) -> None:
        """A member runs it, and repeats it after the faults if they broke it."""
        try:
            said = self._shop.member.run(line)
        except AssertionError as error:
            if not self._round.faults:
                raise
            self._report.step(f"swarmctl {line} failed: {error}")
            self._await(self.healed.is_set)
            said = self._await(lambda: [self._shop.member.run(line)], CONVERGENCE)[0]
        self._report.step(f"swarmctl {line}\n{said}")

    def _await[T](self, check: Callable[[], T], timeout: float = RELEASE) -> T:
        def unless_cancelled() -> T:
            if self.cancelled.is_set():
                raise Stuck("the round was given up")
            return check()

        return eventually(unless_cancelled, timeout=timeout, period=0.5)
