"""The rounds and rules of the soak's judge, on a virtual clock. Hosts that half work, backups and failover need its lab.

`python -m tests.support.simulations.control_plane.judge FIRST COUNT` plays seeds.
It counts the trials and failures of each promise.
"""

import re
import sys
from collections.abc import Callable, Iterable
from dataclasses import replace
from functools import partial
from itertools import islice

from swarm.basics.clock import duration
from swarm.v1.sources_pb2 import SourceDeployment as Deployment
from swarm.v1.stacks_pb2 import StackCopy

from orchestrator.core.store import Update, copy_of, kinds
from orchestrator.features.delivery.releases.options import ReleaseOptions
from orchestrator.features.delivery.requests import deploying
from orchestrator.features.delivery.requests.approval import approve
from orchestrator.features.delivery.requests.rollbacks import roll_back
from orchestrator.stacks.states import is_finished
from tests.soak import plan, promises, rules
from tests.soak.facts import Push, Report
from tests.soak.plan import Action, Fault, Kind, Round
from tests.soak.promises import Promise
from tests.support.simulations.control_plane.leader import stop_leaders
from tests.support.simulations.control_plane.production import Commit, ProductionWorld, blog

FLAWS = {
    Action.DROP_COLUMN: {"migrate": "drops-column"},
    Action.LOSE_PAGE: {"web": "no-page"},
    Action.RENAME_VOLUME: {"volume": "shop_rows"},
}
ACTIONS = sorted({*plan.RELEASING, *FLAWS, Action.PREVIEW, Action.UPGRADE})
KINDS = (Kind.NONE, Kind.KILL_MANAGER, Kind.CUT, Kind.POWER_CUT, Kind.LOST)
BUILDING = (Deployment.QUEUED, Deployment.BUILDING, Deployment.INTERRUPTED)
ROUNDS = 4  # for each seed
SERVICES = ("shop_web", "shop_worker", "shop_db")


class Judge:
    def __init__(self, seed: int) -> None:
        self.good, self.blog = Commit("A"), "A"  # the newest good requests
        self.world, self.report = ProductionWorld(seed, self.good), Report()
        self._faults = 0  # that are not healed yet

    def play(self, rounds: Iterable[Round]) -> None:
        for round_ in rounds:
            self._play(round_)
            failures = self.report.failures()
            assert not failures, f"{'; '.join(failures)}, in {round_}"

    def _play(self, round_: Round) -> None:
        world, trials = self.world, self.report.trials
        first_order, tasks = len(world.orders), self._tasks()
        for fault in round_.faults:
            self._faults += 1
            world.after(round_.head_start + round_.delay, partial(self._inject, round_, fault))
        for operation in round_.operations[:1]:
            world.deploy(blog(version := f"r{round_.number}", "crashing" if operation.change.is_bad else "good"))
            self.blog = self.blog if operation.change.is_bad else version
        self._act(round_, replace(self.good, version=f"r{round_.number}"))
        self._until(self._is_at_rest)

        probes = {"orders": world.orders[first_order:]}
        trials += rules.writes(Promise.WRITES, "orders", world.confirmed, world.table_of("shop").rows, None)
        trials += rules.settled("shop", self.good.version, world.versions_of("shop_web", "shop_worker"))
        trials += rules.settled("blog", self.blog, world.versions_of("blog_web"))
        trials += rules.noticed(probes, world.readings)
        if not round_.faults and round_.action in plan.CLONING:
            trials += rules.unharmed(probes, tasks, self._tasks())
        if not round_.faults and round_.action in plan.RELEASING:
            trials += rules.seamless(probes)
        self._within(180, lambda: not rules.ended(world.problems(), ["blog"]))
        trials += rules.forgotten(rules.ended(world.problems(), ["blog"]))

    def _act(self, round_: Round, new: Commit) -> None:
        world, earlier, number = self.world, self.good, self.world.releases[-1].number
        match round_.action:
            case Action.PUSH:
                self._release(new)
            case Action.PUSH_TWICE:
                self._push(replace(new, version=f"{new.version}-overtaken"))
                self._release(new)
            case Action.REVERT:
                self._push(new)
                self._push(earlier)
            case Action.ROLLBACK:
                self._release(new)
                self._request(roll_back, number)
                self._until(self._is_at_rest)
                self.report.trials += rules.settled("shop", earlier.version, world.versions_of("shop_web"))
                self.good, source = earlier, copy_of(world.git.source)
                source.spec.paused = False
                world._api([Update(source)])
                self._push(earlier)
            case Action.LOAD:
                world.meters.load = 5
                self._release(new)
                self._until(lambda: len(world.answering("shop_web")) == 5)
            case Action.UPGRADE:
                self._release(replace(new, database=new.database + 1), approves=True)
            case Action.PREVIEW:
                world.submit(new.stack(), "preview", copy=StackCopy(source="shop"), expires=duration(60))
            case flaw:
                self._push(replace(new, **FLAWS[flaw]))
                self._judge_push(version=new.version, flaw=flaw, was_disturbed=bool(round_.faults))
                self._push(earlier)

    def _push(self, files: Commit) -> None:
        """Returns when the rehearsal has begun."""
        git = self.world.git
        commit = git.push(files.stack())
        self._until(lambda: git.newest.commit == commit and git.newest.state not in BUILDING)

    def _release(self, files: Commit, *, approves: bool = False) -> None:
        self.good = files
        self._push(files)
        self._until(self._is_decided)
        advised = re.search(r"stack approve shop (\d+)", " ".join(each.advice for each in self.world.problems()))
        if approves and advised:
            self._request(approve, int(advised[1]))
        self._judge_push(version=files.version)

    def _judge_push(self, **known: object) -> None:
        self._until(self._is_decided)
        found = self.world.git.newest
        push = Push(Deployment.State.Name(found.state), found.error, bool(found.rehearsal_id), bool(found.release))
        self.report.trials += rules.rehearsed(replace(push, **known))

    def _request(self, decide: Callable[..., deploying.SubmittedRelease], number: int) -> None:
        world = self.world
        world._write(
            decide(world.snapshot, "shop", number, world.now, ids=world.new_id, options=ReleaseOptions()).commits
        )
        world.run(5)

    def _inject(self, round_: Round, fault: Fault) -> None:
        """The database has no copy here, so its host always returns."""
        world = self.world
        node = world.home if fault.target in (plan.DATABASE, plan.PRIMARY) else world.rng.choice(sorted(world.agents))
        if fault.kind == Kind.KILL_MANAGER or fault.target == plan.LEADER:
            world.new_leader()
        if fault.kind.hits_node:
            (world.cut if fault.kind == Kind.CUT else world.crash)(node)

        def heal() -> None:
            self._faults -= 1
            if fault.kind == Kind.LOST and node != world.home:
                assert world.remove_node(node)
                world.add_node(10 + round_.number)
            elif fault.kind.hits_node:
                world.heal(node)

        world.after(round_.hold, heal)

    def _tasks(self) -> set[str]:
        return {task.id for name in SERVICES for task in self.world.answering(name)}

    def _is_decided(self) -> bool:
        newest = self.world.git.newest
        is_open = newest.state in (*BUILDING, Deployment.REHEARSING, Deployment.RELEASING)
        return not is_open and not newest.HasField("retry_at")

    def _is_at_rest(self) -> bool:
        world = self.world
        has_clones = any(each.HasField("copy") for each in world.snapshot.table(kinds.STACK))
        is_busy = self._faults or has_clones or not all(map(is_finished, world.snapshot.releases))
        return not is_busy and self._is_decided() and all(map(world.answering, (*SERVICES, "blog_web")))

    def _within(self, seconds: float, condition: Callable[[], object]) -> bool:
        deadline = self.world.now + seconds
        while not condition() and self.world.now < deadline:
            self.world.run(1)
        return bool(condition())

    def _until(self, condition: Callable[[], object]) -> None:
        assert self._within(900, condition), f"stuck: {self.world.git.newest} {self.world.problems()}"


def rounds_of(seed: int) -> Iterable[Round]:
    return islice(plan.rounds(seed, ACTIONS, KINDS), ROUNDS)


def main(first: int, count: int) -> int:
    trials, failed = [], 0
    for seed in range(first, first + count):
        judge = Judge(seed)
        try:
            judge.play(rounds_of(seed))
        except AssertionError as error:
            failed += 1
            print(f"seed {seed} failed: {error}", flush=True)
        else:
            print(f"seed {seed} passed", flush=True)
        trials += judge.report.trials
        stop_leaders()
    print(*promises.table(promises.tried(trials), trials), f"{count - failed} passed, {failed} failed", sep="\n")
    return int(failed > 0)


if __name__ == "__main__":
    sys.exit(main(*map(int, sys.argv[1:])))
