"""Plays a round: starts its action and operations, injects and heals its faults, and hands the facts to the rules."""

import contextlib
import time
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor, wait
from dataclasses import dataclass, field
from functools import partial
from itertools import groupby

from swarm.basics.errors import SwarmError

from tests.soak import advice, album, faults, judging, observing, plan, rules, usage
from tests.soak.actions import Team, volumes_of
from tests.soak.clients import BARE, CROWD, OF_SHOP, ORDERS, PAGES, Clients, stored
from tests.soak.facts import Ack, Effect, Problem, Report, Span, Usage, View, Write
from tests.soak.limits import CONVERGENCE, FORGETTING, RELEASE, Limits, Stuck, lasting
from tests.soak.maintenance import Maintenance
from tests.soak.operations import Attempt, Operations
from tests.soak.plan import ALBUM, BLOG, LEDGER, SHOP, SMALL_STACKS, Action, Change, Fault, Kind, Operation, Round
from tests.soak.projects import DOMAIN, Projects
from tests.soak.promises import Promise, Trial
from tests.soak.shop import FIRST_VERSION, Shop
from tests.support import daemon_logs
from tests.support.lab import CommandFailed
from tests.support.waiting import eventually

# Seconds.
NAMING = 90.0  # until `status` names the service that is down
LONG_HOLD = 10  # a shorter fault is over before `status` can know of it
AFTERMATH = 15.0  # for which a gap is watched after its end, because the swarm's reaction can come later
MIGRATION_HOLD = 3.0  # for which a migration continues to run during the faults


@dataclass
class Damage:
    """The faults of a round, and what the swarm said of them beforehand."""

    faults: Sequence[Fault]
    leader: str
    database: str  # the task of the shop's primary
    forecast: Mapping[str, Effect] = field(default_factory=dict)
    span: Span = field(default=Span(0, 0))  # until all hosts are ready again

    @property
    def outages(self) -> dict[str, float]:
        """For how many seconds, at most, the swarm has lost each node that was hit."""
        return {fault.target: self.span.seconds for fault in self.faults if fault.kind.hits_node}

    def announced(self, volume: str) -> Span | None:
        """The time whose writes a failover may lose. A dead host confirms none after its lease."""
        since = self.forecast[volume].data_since if volume in self.forecast else None
        if since is None or self.span.seconds < judging.FAILOVER:
            return None
        is_dead = all(fault.kind in plan.DEADLY for fault in self.faults)
        return Span(since, self.span.began + judging.FAILOVER if is_dead else self.span.ended)


class Soak:
    """What lasts from round to round. Between two rounds the swarm has converged, and `_view` shows it."""

    def __init__(
        self, shop: Shop, projects: Projects, operations: Operations, clients: Clients, limits: Limits
    ) -> None:
        self._lab, self._projects, self._operations, self._clients = shop.lab, projects, operations, clients
        self._shop, self._limits, self._maintenance = shop, limits, Maintenance(shop.lab)
        self._version = FIRST_VERSION  # of the shop's newest good request
        self._lost: set[Ack | Write] = set()  # in earlier rounds
        self._long_outages: Counter[str] = Counter()  # by node; each may have caused a failover
        self._untrue: set[tuple[str, ...]] = set()  # what `status` said wrongly; no later round waits for it again
        self.samples: list[Usage] = []
        self.disturbed = self.overlapped = 0  # rounds with faults, and those in which they hit a change

    def begin(self) -> None:
        self._converge(recent_write=1)
        self.samples.append(usage.measure(self._lab, self._operations.builds))

    def play(self, round_: Round, report: Report) -> None:
        """Raises Stuck. `report` then has what happened so far."""
        began, before, tasks = time.time(), self._view, self._shop.tasks()
        hosts = self._targets()
        damage = Damage(plan.aimed(round_, hosts), hosts[plan.LEADER], eventually(self._shop.primary).id)
        report.summary.append(_title(round_, damage.faults))
        report.step(f"{report.summary[0]}; {hosts}")
        team = Team(self._shop, self._clients, round_, report, self._version)
        try:
            attempts = self._change(round_, team, damage, hosts, report)
            self._recover(report)
        finally:
            self._check_readings(round_, began, report)
        report.summary.append(f"took {time.time() - began:.0f} s")

        self._version = team.version
        report.trials += rules.settled(SHOP, team.version, eventually(self._clients.shop_versions))
        if not damage.faults:
            self._check_calm(round_.action, began, tasks, report)
        self._check_shop_writes(damage, team.discarded, report)
        self._check_ledger_writes(before.copied, damage.outages, report)
        self._check_album(hosts[ALBUM], attempts, damage.outages, report)
        self._check_small_stacks(before, attempts, damage.outages, report)
        self._check_status(began, report)
        self.samples.append(usage.measure(self._lab, self._operations.builds + 2 * round_.number))  # and the pushes
        report.violations += judging.growth(self.samples)

    def watched(self) -> list[str]:
        """The violations that can happen at any moment, also in a round that gets stuck."""
        return [
            *judging.writers(self._clients.sightings.copy()),
            *judging.responses(self._clients.versions.copy(), self._operations.bad_versions),
            *(f"a daemon logged an error: {error}" for error in daemon_logs.new_errors()),
        ]

    # ------------------------------------------------------------------------------------------------------- playing

    def _targets(self) -> dict[str, str]:
        return self._maintenance.successors | {
            plan.LEADER: eventually(self._lab.leader),
            plan.PRIMARY: next(each.node for each in self._view.containers if each.role == "writer"),
            ALBUM: next(each.node for each in self._view.containers if each.role == "album"),
            plan.HOLDER: eventually(lambda: observing.holder(self._lab, self._clients.shop.address)),
            plan.WEB: self._lab.running(f"{SHOP}_web")[0].node,
            plan.DATABASE: eventually(self._shop.primary).node,
        }

    def _change(
        self, round_: Round, team: Team, damage: Damage, hosts: Mapping[str, str], report: Report
    ) -> list[Attempt]:
        """Returns when the faults are healed, and the people have finished."""
        hit = {fault.target for fault in damage.faults}
        managers = [plan.STEADY, *(host.name for host in self._lab.layout.managers)]
        self._clients.manager = next((host for host in managers if host not in hit), plan.STEADY)
        writer = next(name for name in self._view.services if name.startswith(LEDGER)).partition("_")[2]
        with ThreadPoolExecutor(1) as thread, contextlib.ExitStack() as cleanup:
            cleanup.callback(team.cancelled.set)
            action = thread.submit(self._act, round_, team, report)
            eventually(lambda: action.done() or team.under_way.is_set() or not hit, timeout=RELEASE)
            wait([action], round_.head_start)
            attempts = [
                self._operations.prepare(round_, each, writer, hosts[ALBUM if each.stack == ALBUM else plan.PRIMARY])
                for each in round_.operations
            ]
            for attempt in attempts:
                if attempt.operation == Operation(ALBUM, Change.RESTORE):
                    attempt.around_backup = self._back_up_album()
            if damage.outages:
                damage.forecast = observing.forecast(self._lab, damage.outages)
                report.step(f"forecast: {list(damage.forecast.values())}")
            for attempt in attempts:
                self._operations.start(attempt)
            self._await_moment(round_, attempts)
            if hit:
                self._count_overlap([action, *(each.client for each in attempts)], report)
                self._suffer(round_, damage, report)
            self._projects.hold.unlink(missing_ok=True)
            team.healed.set()
            action.result()
        self._finish(attempts, report)
        return attempts

    def _back_up_album(self) -> tuple[Ack, Ack]:
        photos, before = self._clients.photos, self._clients.photos[-1]
        self._lab.swarmctl("stack", "backups", "--now", ALBUM, timeout=RELEASE)
        count = len(photos)
        eventually(lambda: len(photos) > count + 1)  # the next one may have begun during the backup
        return before, photos[count + 1]

    def _act(self, round_: Round, team: Team, report: Report) -> None:
        if round_.action in plan.OF_HOSTS:
            host = [each.name for each in self._lab.layout.hosts if each.name != plan.STEADY][round_.destination]
            report.summary[0] += f" {host}"
            (self._maintenance.reboot if round_.action == Action.REBOOT else self._maintenance.replace)(host)
        elif round_.action != Action.NONE:
            team.act()

    def _await_moment(self, round_: Round, attempts: Sequence[Attempt]) -> None:
        """Builds take longer on a busy machine, so a delay alone would not find the release."""
        if attempts and round_.after_submission and (first := attempts[0]).operation.change.makes_release:
            eventually(lambda: first.client.done() or self._operations.release_of(first), timeout=CONVERGENCE)
        time.sleep(round_.delay)

    def _count_overlap(self, changes: Sequence[Future], report: Report) -> None:
        self.disturbed += 1
        if all(each.done() for each in changes):
            report.summary.append("no overlap")
        else:
            self.overlapped += 1

    def _suffer(self, round_: Round, damage: Damage, report: Report) -> None:
        report.violations += self.watched()  # a power cut takes the end of the logs
        report.step("injecting")
        began = time.time()
        if damage.faults[0].kind == Kind.GAP:  # it comes alone
            self._suffer_gap(round_, damage, report)
            return
        faults.inject(self._lab, damage.faults)
        self._hold(round_.hold)
        if round_.is_lasting:
            self._check_survival(round_, damage, began, report)
        if round_.hold >= LONG_HOLD:
            self._check_outages(damage.faults, report)
        report.step("healing")
        if damage.faults[0].kind == Kind.LOST:  # it comes alone
            spare = self._maintenance.add_successor(damage.faults[0].target)
            self._lab.remove(damage.faults[0].target)
            self._follow_advice(report, spare)
        else:
            faults.heal(self._lab, damage.faults)
        self._lab.wait_ready(timeout=CONVERGENCE)
        damage.span = Span(began, time.time())

    def _hold(self, seconds: float) -> None:
        time.sleep(min(seconds, MIGRATION_HOLD))
        self._projects.hold.unlink(missing_ok=True)
        time.sleep(max(seconds - MIGRATION_HOLD, 0))

    def _suffer_gap(self, round_: Round, damage: Damage, report: Report) -> None:
        """It leaves out the clients that the round's own changes interrupt."""
        host, limits = damage.faults[0].target, self._limits
        judged = [BLOG, *(() if round_.action in plan.INTERRUPTING else OF_SHOP)]
        if all(each.stack != ALBUM for each in round_.operations):
            judged.append(ALBUM)
        with self._clients.beside_bare_server(host):
            began = time.time()
            self._lab.break_hosts(f"gap={round_.hold}", host)
            self._hold(round_.hold)
            self._lab.wait_ready(timeout=CONVERGENCE)
            damage.span = Span(began, time.time())
            time.sleep(AFTERMATH)
            probes = partial(self._clients.since, began)
            lasting(lambda: [own for own in probes(judged).values() if not rules.is_served(own)], limits.recovery)
        self._lab.heal(host)
        has_restarted = ORDERS in judged and eventually(self._shop.primary).id != damage.database
        report.trials += rules.bridged(
            round_.hold, probes([BARE])[BARE], probes(judged), has_restarted=has_restarted, margin=limits.beyond_gap,
            failover=limits.stateful,
        )  # fmt: skip

    def _follow_advice(self, report: Report, spare: str = "") -> None:
        for problem in rules.ended(observing.problems(self._lab, self._clients.manager), SMALL_STACKS):
            report.step(f"status says: {problem}; it advises: {problem.advice}")
            report.trials += advice.follow(self._lab, self._clients, problem, self._limits, spare)

    def _recover(self, report: Report) -> None:
        """A swarm that needs a person fails the round. Further rounds follow if the advice of `status` mends it."""
        converge = partial(self._converge, recent_write=self._clients.acks[-1].number)
        try:
            converge()
        except Stuck as error:
            report.violations.append(str(error))
            tried = len(report.trials)
            self._follow_advice(report)
            if len(report.trials) == tried:
                report.trials.append(Trial(Promise.ADVICE, "the swarm is stuck, and status has no command to mend it"))
                raise
            converge()
        report.step(f"converged: {self._view.containers}")

    def _finish(self, attempts: Sequence[Attempt], report: Report) -> None:
        """Waits for the clients. Like a user, it deploys again if a fault kept a release from being submitted."""
        for attempt in attempts:
            self._collect(attempt, report)
        for attempt in attempts:
            if attempt.operation.change.makes_release and not self._operations.release_of(attempt):
                self._converge(recent_write=0)
                self._operations.start(attempt)
                self._collect(attempt, report)
                if not self._operations.release_of(attempt):
                    error = attempt.client.result().output.strip().rpartition("\n")[2]
                    report.violations.append(f"{attempt.operation} makes no release, also without faults: {error}")

    def _collect(self, attempt: Attempt, report: Report) -> None:
        ended = attempt.client.result()
        report.summary.append(f"{attempt.operation.stack} exit {ended.code}")
        report.step(f"swarmctl {' '.join(attempt.arguments)}: exit {ended.code}\n{ended.output}")
        report.violations += judging.client(attempt.operation, ended)

    def _converge(self, recent_write: int) -> None:
        def reasons() -> Iterable[str]:
            try:
                self._view = observing.view(self._lab, self._clients)
            except (CommandFailed, SwarmError) as error:
                return [f"the managers do not respond: {error}"]
            return judging.unsettled(self._view, recent_write)

        if left := lasting(reasons, CONVERGENCE):
            raise Stuck(f"not converged after {CONVERGENCE:g} s: {'; '.join(left)}")

    # ------------------------------------------------------------------------------------------------------- judging

    def _check_survival(self, round_: Round, damage: Damage, began: float, report: Report) -> None:
        """Keeps the fault until the sites are back, or until they should long have been."""
        (fault,), limits, probes = damage.faults, self._limits, partial(self._clients.since, began)
        is_album_changed = any(each.stack == ALBUM for each in round_.operations)  # it stops for that, however long
        stateful = [*OF_SHOP, *([] if is_album_changed else [ALBUM])]
        if fault.kind == Kind.FULL_DISK:  # its tasks and volumes stay, so their writes fail until a person frees space
            needs = volumes_of(self._shop) | {ALBUM: album.ROWS}
            needs[PAGES] = needs.get(ORDERS, "")  # the front page counts the orders
            stateful = [client for client in stateful if needs.get(client) not in damage.forecast]

        def failing() -> list[str]:
            return [client for client, own in probes([BLOG, *stateful]).items() if not rules.is_served(own)]

        lasting(failing, limits.recovery - round_.hold)
        if fault.kind in plan.HALF_WORKING:
            limit = limits.leaders_disk if fault == Fault(Kind.HUNG_DISK, damage.leader) else limits.stateful
            report.trials += rules.survived(Promise.HALF_WORKING, str(fault), probes([BLOG, *stateful]), limit)
            return
        report.trials += rules.survived(Promise.STATELESS, str(fault), probes([BLOG]), limits.stateless)
        report.trials += rules.survived(Promise.STATEFUL, str(fault), probes(stateful), limits.stateful)
        # The forecast knows nothing of a change that moves or stops the tasks afterwards.
        sites = {} if round_.action in plan.INTERRUPTING else {self._clients.shop.domain: PAGES}
        if all(each.stack != BLOG for each in round_.operations):
            sites[DOMAIN] = BLOG
        if not is_album_changed:
            sites[album.DOMAIN] = ALBUM
        for domain, client in sites.items():
            report.trials += rules.foreseen(damage.forecast[domain], probes()[client], limits.stateless)

    def _check_calm(self, action: Action, began: float, tasks: set[str], report: Report) -> None:
        """Without faults, the action has caused whatever went wrong."""
        probes = self._clients.since(began, OF_SHOP)
        if action in plan.CLONING:
            report.trials += rules.unharmed(probes, tasks, self._shop.tasks())
        elif action in plan.RELEASING:
            report.trials += rules.seamless(probes | self._clients.since(began, [CROWD]))
        elif action in plan.INTERRUPTING:
            report.trials += rules.survived(Promise.PLANNED, action, probes, self._limits.stateful)

    def _check_readings(self, round_: Round, began: float, report: Report) -> None:
        probes = self._clients.since(began)
        readings = self._clients.readings
        report.trials += rules.noticed(probes, readings, self._limits.notice)
        for client, own in probes.items():
            errors = {each.began: each.error for each in own}
            for outage in rules.outages(own):
                report.step(f"{client} failed for {outage.seconds:.1f} s, first at {errors[outage.began]}")
        recent = (each for each in self._clients.readings if each.span.began >= began)
        for names, same in groupby(recent, lambda each: sorted(f"{one.name} {one.kind}" for one in each.problems)):
            at = time.strftime("%H:%M:%S", time.localtime(next(same).span.began))
            report.step(f"from {at}, status had {', '.join(names) or 'no problem'}")

    def _check_small_stacks(
        self, before: View, attempts: Sequence[Attempt], outages: Mapping[str, float], report: Report
    ) -> None:
        expected = {judging.STACK_OF[each.role]: each.version for each in before.containers}
        expected |= {each.operation.stack: each.version for each in attempts if _should_serve(each)}
        for stack, version in expected.items():
            running = {each.version for each in self._view.containers if judging.STACK_OF[each.role] == stack}
            report.trials += rules.settled(stack, version, running)
        migrations = self._projects.migrations(*(each.version + end for each in attempts for end in ("", "-overtaken")))
        self._long_outages.update(node for node, seconds in outages.items() if seconds >= judging.FAILOVER)
        releases = [each for each in self._view.releases if each.stack != SHOP]
        report.violations += judging.releases(releases, self._operations.bad_releases, self._operations.overtaken)
        report.violations += judging.migrations(migrations, outages)
        report.violations += judging.duplicates(observing.earlier_volumes(self._lab), self._long_outages)

    def _check_outages(self, chosen: Sequence[Fault], report: Report) -> None:
        """Clients and `status` use only hosts without a fault."""
        hit = {fault.target for fault in chosen if fault.kind != Kind.KILL_MANAGER}
        manager = self._clients.manager

        def unreported() -> Iterable[str]:
            unreachable = [
                stack
                for stack, hosts in self._clients.entrances().items()
                if not any(self._clients.reaches(stack, address) for host, address in hosts.items() if host not in hit)
            ]
            problems = observing.problems(self._lab, manager) if unreachable else []
            report.step(f"unreachable: {unreachable}; status of {manager}: {problems}")
            return judging.unreported(unreachable, problems)

        report.violations += lasting(unreported, NAMING)

    def _check_shop_writes(self, damage: Damage, discarded: Mapping[str, Span], report: Report) -> None:
        for what, writes in self._clients.confirmed.items():
            confirmed = [each for each in writes.copy() if each not in self._lost]  # first, because writes continue
            found = eventually(partial(stored, self._clients.shop, what), timeout=CONVERGENCE)
            if volume := volumes_of(self._shop).get(what):
                announced = discarded.get(what) or damage.announced(volume)
                report.trials += rules.writes(Promise.WRITES, what, confirmed, found, announced)
            else:
                report.trials += rules.writes(Promise.STANDBYS, what, confirmed, found, None)
            if lost := [each for each in confirmed if each.name not in found]:
                self._lost.update(lost)
                report.summary.append(f"{len(lost)} {what} lost")
                report.step(f"lost {what}: {lost[0]} to {lost[-1]}; faults: {damage.span}")

    def _check_ledger_writes(self, copied: frozenset[int], outages: dict[str, float], report: Report) -> None:
        acks = [ack for ack in self._clients.acks.copy() if ack not in self._lost]
        primary, found = eventually(self._clients.ledger, timeout=CONVERGENCE)
        lost = [ack for ack in acks if ack.number not in found]
        violation = "; ".join(judging.writes(acks, found, copied, outages, primary))
        report.trials.append(Trial(Promise.WRITES, violation, len(lost)))
        if lost:
            self._lost.update(lost)
            report.summary.append(f"{len(lost)} writes lost")
            report.step(f"the volume is on {primary}, without {lost}; outages: {outages}")

    def _check_album(
        self, earlier_node: str, attempts: Sequence[Attempt], outages: Mapping[str, float], report: Report
    ) -> None:
        acks = [ack for ack in self._clients.photos.copy() if ack not in self._lost]
        found = eventually(self._clients.album, timeout=CONVERGENCE)
        stored = set(found.numbers)
        lost = [ack for ack in acks if ack.number not in stored]
        self._lost.update(lost)
        backups = [each.around_backup for each in attempts if each.around_backup]
        for before, after in backups:
            report.trials += rules.restored("photos", set(map(str, stored)), str(before.number), str(after.number))
            acks = [ack for ack in acks if ack.number <= before.number]
        violation = "; ".join(judging.writes(acks, stored, (), outages, found.node))
        report.trials.append(Trial(Promise.WRITES, violation and f"of the album, {violation}", len(lost)))
        report.trials += rules.together(found.lacking, was_replaced=bool(backups) or found.node != earlier_node)
        if lost:
            report.summary.append(f"{len(lost)} photos lost")
            report.step(f"the album is on {found.node}, without {lost[0]} to {lost[-1]}; outages: {outages}")

    def _check_status(self, began: float, report: Report) -> None:
        newest = {each.stack: each for each in reversed(self._view.releases) if each.is_deployment}
        rolled_back = [stack for stack, release in newest.items() if release.outcome not in judging.SERVED]

        def ended(problems: Sequence[Problem]) -> list[Problem]:
            return [each for each in rules.ended(problems, rolled_back) if each.key not in self._untrue]

        kept = lasting(lambda: ended(observing.problems(self._lab)), FORGETTING)
        if kept or any(ended(each.problems) for each in self._clients.readings if each.span.began > began):
            report.trials += rules.forgotten(kept)
        self._untrue.update(each.key for each in kept)
        if kept:
            self._follow_advice(report)
            self._converge(recent_write=0)


def _title(round_: Round, chosen: Sequence[Fault]) -> str:
    changes = " + ".join(str(each) for each in (round_.action, *round_.operations) if each != Action.NONE)
    named = "blackout" if round_.is_blackout else " + ".join(map(str, chosen))
    hold = "" if round_.is_lasting else f" for {round_.hold:g} s"
    return f"{changes} under {named}{hold}" if chosen else changes


def _should_serve(attempt: Attempt) -> bool:
    return not attempt.operation.change.is_bad and attempt.operation.change.makes_release
