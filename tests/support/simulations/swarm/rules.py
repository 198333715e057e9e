"""What must hold in every history. No rule knows which scenario or fault has led to the moment that it judges.

The first five are those of docs/guides/stacks.md#the-five-rules.
"""

from collections import Counter
from itertools import pairwise

from swarm.basics.clock import seconds_of
from swarm.basics.errors import InvalidArgument, OutcomeUnknown, Unavailable
from swarm.v1 import stacks_pb2 as stacks
from swarm.v1 import types_pb2 as types

from orchestrator.core.store import kinds
from tests.soak.promises import Promise
from tests.support.simulations.swarm.history import UNFINISHED, Author
from tests.support.simulations.swarm.shop import DATABASE, STACK, WEB

GOES_OUT = "a person's rollback goes out"
UNDOES_EXACTLY = "an automatic rollback undoes exactly the failed release"
WAY_BACK = "the way back is kept, or known to be closed"
NOTHING_OLDER = "nothing older silently undoes something newer"
BUDGET = "every retry has a budget"
NO_WORSE = "no worse off"
ADVICE = "advice helps"
NO_LEFTOVERS = "nothing is left over"
NO_GROWTH = "no collection grows"

MAX_REHEARSALS, MAX_BUILDS = 3, 9  # of one push or digest, until a user asks for more
NAMED = {"replicas": "replicas", "setting": "SETTING", "tuning": "TUNING"}  # what a warning calls these
NO_ANSWER = (None, Unavailable.exit_code, OutcomeUnknown.exit_code)  # exit codes


class Rules:
    """Listens to the world, the history and the operators. The `check_…` methods are for a swarm at rest."""

    def __init__(self, world, traits, site, history, operators):
        self._world, self._traits, self._site, self._history, self._runs = world, traits, site, history, operators.runs
        self._fail = world.fail
        self._builds, self._rehearsals = Counter(), Counter()  # by commit or digest
        self._rollbacks_ran_until = 0.0
        self._crashes = []  # times
        history.on_change, history.on_release, operators.on_run = self._on_change, self._on_release, self._on_run
        world.on_build, world.on_exit = self._on_build, self._on_exit

    def _on_change(self, change):
        if len(self._history.changes) < 2:
            return
        before = self._history.changes[-2]
        if change.author is Author.AUTOMATIC_ROLLBACK:
            self._undoes_no_command(before, change)
            self._returns_to_what_ran(change)
        if change.release and change.release.restores:
            self._crosses_no_one_way_release(before, change)
        if change.author in (Author.DEPLOYMENT, Author.IMAGE_UPDATE):
            self._undoes_nothing_newer(before, change)
            self._names_what_it_undoes(before, change)
            self._keeps_unstated_replicas(before, change)
            self._has_snapshot_if_one_way(change)

    def _on_release(self, before, release):
        if release.HasField("rehearsal"):
            if release.rehearsal.copy and not before.rehearsal.copy:
                self._count_rehearsal(release)
            if (before.state, release.state) == (stacks.RELEASE_STATE_PENDING, stacks.RELEASE_STATE_SUPERSEDED):
                self._no_rollback_ends(release)
            return
        if release.restores and before.state in UNFINISHED:
            self._rollbacks_ran_until = self._world.loop.wall()
        if release.is_crashing and not before.is_crashing:
            self._crashes_began_with(release)

    def _on_run(self, run):
        if run.is_a("stack", "rollback"):
            self._rollback_begins(run)
        if run.is_a("secret", "rm") and run.exit.code == 0:
            self._no_update_needed(run.words[-1])

    def _on_exit(self, container):
        if container.stack == STACK:
            self._crashes.append(self._world.loop.wall())

    # ----------------------------------------------------------------------------------- 1: a person's rollback goes out

    def _rollback_begins(self, run):
        releases = self._history.releases.values()
        since = [each for each in releases if _created_at(each) >= run.began]
        has_begun = any((each.source, each.actor.user) == (stacks.RELEASE_SOURCE_ROLLBACK, run.user) for each in since)
        failed = self._own_failed_deployment(run)
        if has_begun:
            if failed and self._has_left_no_trace(failed, run):
                self._fail(GOES_OUT, f"the rollback after {run.user}'s failed deployment has undone another release")
        elif failed or self._was_going_back(run.began):
            return  # the command only reports how that has ended
        elif run.exit.code == 0:
            self._fail(GOES_OUT, f"{run.user}'s rollback did nothing: {run.exit.output.strip()}")
        elif run.exit.code not in NO_ANSWER and self._has_way_back():
            self._fail(GOES_OUT, f"{run.user}'s rollback was refused: {run.exit.output.strip()}")

    def _was_going_back(self, since):
        return self._rollbacks_ran_until >= since or any(each.restores for each in self._history.unfinished())

    def _own_failed_deployment(self, rollback):
        """The user's last request before the rollback, if that was a deployment which has not succeeded."""
        earlier = self._runs[: self._runs.index(rollback)]
        own = [each for each in earlier if each.user == rollback.user and each.words[0] == "stack"]
        own = [each for each in own if each.words[1] in ("deploy", "rollback")]
        requests = [each for each in own if not (each.is_a("stack", "rollback") and each.exit.code != 0)]
        last = requests[-1] if requests else None
        return last if last and not last.is_a("stack", "rollback") and last.exit.code != 0 else None

    def _has_left_no_trace(self, deployment, rollback):
        """Whether a script has run the rollback right after a deployment that changed nothing, or was undone."""
        if rollback.began > deployment.ended + 1 or deployment.exit.code in NO_ANSWER:
            return False
        since = [each for each in self._history.releases.values() if _created_at(each) >= deployment.began]
        since = [each for each in since if _created_at(each) < rollback.began and each.actor.user]
        if all(each.actor.user != deployment.user for each in since):
            return True
        is_alone = self._runs[-2:] == [deployment, rollback]
        outcomes = [each.state for each in since]
        return is_alone and outcomes == [stacks.RELEASE_STATE_ROLLED_BACK, stacks.RELEASE_STATE_SERVED]

    def _has_way_back(self):
        """Whether a release before the current one has served, and still has its key. No one-way release is in between."""
        snapshot = self._world.snapshot
        stored = snapshot.releases.of_stack(STACK)
        # An adopted release that only scales is the same as the one before it.
        while stored[-1].source == stacks.RELEASE_SOURCE_ADOPTED and _tasks(stored[-1]) in map(_tasks, stored[-2:-1]):
            stored.pop()
        current = stored[-1].restores or stored[-1].number
        if stored[-1].restores and stored[-1].state == stacks.RELEASE_STATE_SUPERSEDED:
            current += 1  # it has the same target again
        served = [each for each in stored if each.state == stacks.RELEASE_STATE_SERVED and each.number < current]
        one_way = max(self._one_way_releases(), default=0)
        if not served or one_way > (served[-1].restores or served[-1].number):
            return False
        targets = served[-2:] if stored[-1].source == stacks.RELEASE_SOURCE_ADOPTED else served[-1:]
        secrets = (each for release in targets for task in _tasks(release) for each in task.container.secrets)
        keys = {each.name for each in secrets if not each.name.startswith(STACK)}  # a release has those of the stack
        return all(map(snapshot.table(kinds.SECRET).by_name, keys))

    def _no_rollback_ends(self, rehearsal):
        newest = self._history.newest
        is_rollback = newest.source == stacks.RELEASE_SOURCE_ROLLBACK and newest.actor.user != rehearsal.actor.user
        if is_rollback and newest.meta.created_index == rehearsal.meta.version:
            self._fail(GOES_OUT, f"the rollback has ended rehearsal {rehearsal.number} of {rehearsal.actor.user}")

    def is_rollback_stuck(self):
        """Whether a person's rollback has yet to replace tasks that serve."""
        release, wanted = self._history.newest, self._history.changes[-1].setup
        if release.source != stacks.RELEASE_SOURCE_ROLLBACK or release.state not in UNFINISHED:
            return False
        is_stale = any(each.setup != wanted and each.host.is_reachable for each in self._site.web_servers())
        return (is_stale or release.state == stacks.RELEASE_STATE_PENDING) and self._site.has_its_data()

    # ------------------------------------------------------------ 2: an automatic rollback undoes exactly the failed release

    def _returns_to_what_ran(self, change):
        recent = self._history.changes[self._history.last_served : -1]
        setup, commanded = vars(change.setup), _changed_by_commands(recent)
        kept = {
            name: value for name, value in vars(recent[-1].setup).items() if name in commanded and setup[name] == value
        }
        if setup not in [vars(each.setup) | kept for each in recent]:
            self._fail(UNDOES_EXACTLY, f"it returns to {change.setup}, but the last release served {recent[0].setup}")

    def _undoes_no_command(self, before, change):
        """For the rollback of a release. That of a service may find that the command's change fails too."""
        failed = change.release and self._world.snapshot.releases.failed_release_undone_by(change.release)
        if failed:
            for name in _changed_by_commands(self._history.changes[:-1], since=_created_at(failed)):
                if _settings(change)[name] != _settings(before)[name]:
                    self._fail(UNDOES_EXACTLY, f"it also undoes the change of {name} that a command made meanwhile")

    def _crashes_began_with(self, release):
        later = [each.at for each in self._history.changes if each.release and each.release.number > release.number]
        if not any(_created_at(release) <= at <= min(later, default=at) for at in self._crashes):
            self._fail(UNDOES_EXACTLY, f"release {release.number} is blamed for crashes that began with a later one")

    # ----------------------------------------------------------------------- 3: the way back is kept, or known to be closed

    def _one_way_releases(self):
        rehearsals = (each.rehearsal for each in self._history.rehearsals.values())
        return [each.released_as for each in rehearsals if each.way_back == stacks.Rehearsal.WAY_BACK_FAILS]

    def _crosses_no_one_way_release(self, before, change):
        """No user of this simulation consents to that."""
        numbers = self._one_way_releases()
        one_way = [each for each in self._history.changes if each.release and each.release.number in numbers]
        schema = max((each.setup.build.schema for each in one_way), default=0)
        rows = self._site.disk("rows")
        if rows and change.setup.build.schema < min(schema, before.setup.build.schema, rows.read()["schema"]):
            self._fail(WAY_BACK, f"{change.author.value} goes back across a one-way release, without consent")

    def _has_snapshot_if_one_way(self, change):
        rows = change.release.number in self._one_way_releases() and self._site.disk("rows")
        if rows and rows.read()["schema"] not in [each.read()["schema"] for each in self._site.snapshots("rows")]:
            self._fail(WAY_BACK, f"the one-way release {change.release.number} begins without a snapshot")

    def _no_update_needed(self, secret):
        snapshot = self._world.snapshot
        service = snapshot.services.by_name(WEB)
        if service.update_status.state != types.UPDATE_STATE_UPDATING or not service.previous_revision_id:
            return
        previous = snapshot.revisions[service.previous_revision_id]
        if any(each.name == secret for each in previous.spec.task.container.secrets):
            self._fail(WAY_BACK, f"{secret} was removed, although the running update may roll back to it")

    # --------------------------------------------------------------------- 4: nothing older silently undoes something newer

    def _undoes_nothing_newer(self, before, change):
        stack = self._world.snapshot.table(kinds.STACK).by_name(STACK)
        request = next((each for each in stack.requests if each.number == change.release.request), None)
        if request is None or before.author not in (Author.COMMAND, Author.ROLLBACK):
            return
        began, changes = seconds_of(request.created_at), self._history.changes
        base = [each for each in changes if each.at <= began][-1:]
        approvals = [each for each in self._runs if each.words[1] in ("approve", "sync", "resume")]
        if not base or any(each.exit is None or each.began > before.at for each in approvals):
            return
        first, second, third = map(_settings, (base[0], before, change))
        if any(first[name] != second[name] != third[name] for name in first):
            self._fail(NOTHING_OLDER, f"request {request.number} undoes what {before.author.value} did after it began")

    def _names_what_it_undoes(self, before, change):
        recent = self._history.changes[-3:]
        commands = [each for each in self._world.commands if each.began > before.at and "deploy" in each.arguments]
        if not commands or [each.author for each in recent[:-1]] != [Author.DEPLOYMENT, Author.COMMAND]:
            return
        rollbacks = (each for each in self._history.releases.values() if each.source == stacks.RELEASE_SOURCE_ROLLBACK)
        if any(_created_at(each) > before.at for each in rollbacks):
            return  # its target has the same settings, so these are no longer a manual change
        first, second, third = map(_settings, recent)
        for name, word in NAMED.items():
            if first[name] == third[name] != second[name] and not any(word in each.output for each in commands):
                self._fail(NOTHING_OLDER, f"release {change.release.number} silently undoes a change of {name}")

    def _keeps_unstated_replicas(self, before, change):
        if not self._traits.states_replicas and change.replicas != before.replicas:
            self._fail(NOTHING_OLDER, f"the files state no replicas, but {before.replicas} become {change.replicas}")

    # ------------------------------------------------------------------------------------------ 5: every retry has a budget

    def _on_build(self, commit):
        self._history.active_at = self._world.loop.wall()
        self._count(self._builds, commit[:7], MAX_BUILDS, "built")

    def _count_rehearsal(self, rehearsal):
        if rehearsal.actor.user.startswith("git:"):
            self._count(self._rehearsals, rehearsal.commit[:7], MAX_REHEARSALS, "rehearsed")
        elif rehearsal.actor.user.startswith("images:"):
            web = next(each for each in rehearsal.contents.services if each.name == WEB)
            self._count(self._rehearsals, web.task.container.image_digest[:19], MAX_REHEARSALS, "rehearsed")

    def _count(self, counter, subject, budget, verb):
        """Each command for the source or the stack's requests may renew the budget."""
        renewals = sum(each.words[0] == "source" or each.is_a("stack", "approve") for each in self._runs)
        counter[subject, renewals] += 1
        if counter[subject, renewals] > budget:
            self._fail(BUDGET, f"{subject} is {verb} more than {budget} times")

    def check_images_are_polled(self, findings):
        source = self._world.snapshot.table(kinds.SOURCE).by_name(STACK)
        if not self._traits.follows_images or source.spec.paused or self._history.unfinished():
            return
        container = self._world.snapshot.services.by_name(WEB).spec.task.container
        newest = self._world.registry.tags[container.image]
        is_known = newest == container.image_digest or any(each.digest == newest for each in source.status.images)
        if not is_known and not any("image" in each["problem"] for each in findings):
            self._fail(BUDGET, f"nobody polls {container.image}, and `status` does not say so")

    # ------------------------------------------------------------------------------------------------------ in general

    def should_serve(self):
        return self._site.has_its_data() and self._site.would_serve(self._history.changes[-1].setup)

    def check_no_worse_off(self):
        if self._site.serves or not self._site.has_its_data():
            return
        *earlier, last = self._history.changes
        if self.should_serve():
            self._fail(NO_WORSE, f"the site stays down, although {last.setup} would serve")
        elif last.is_automatic and self._site.would_serve(earlier[-1].setup):
            self._fail(NO_WORSE, f"{last.author.value} took the site down; {earlier[-1].setup} would serve")

    def check_advice(self, finding, findings):
        """For the last command. `findings` are those after the swarm has come to rest again.

        The advice to approve or repeat a request cannot know whether that will fail, or wait again."""
        began, ended = self._runs[-1].began, self._runs[-1].exit
        requests = (*self._history.releases.values(), *self._history.rehearsals.values())
        moved = [each for each in requests if seconds_of(each.meta.updated_at) >= began]
        if any(each.state != stacks.RELEASE_STATE_SERVED for each in moved):
            return
        source = self._world.snapshot.table(kinds.SOURCE).by_name(STACK)
        if finding["kind"] == "image-refused" and source.status.images_generation == source.spec.images.generation:
            return  # the leader has tried again; a refusal leaves no record
        self._world.tried(Promise.ADVICE)
        if ended.code == InvalidArgument.exit_code:
            self._fail(ADVICE, f"its command is invalid: {ended.last_line}")
        keys = ("type", "name", "kind", "advice")
        if any(all(each.get(key) == finding.get(key) for key in keys) for each in findings):
            self._fail(ADVICE, f"the problem has not ended: {finding['name']} {finding['problem']}")

    def leftovers(self):
        """For a healed swarm at rest."""
        snapshot, hosts = self._world.snapshot, self._world.hosts.values()
        found = [f"stack {each.spec.name}" for each in snapshot.table(kinds.STACK) if each.spec.name != STACK]
        found += [f"service {each.spec.name}" for each in snapshot.services if each.spec.name not in (WEB, DATABASE)]
        found += [f"volume {each.name}" for host in hosts for each in host.directories.volumes.glob(f"{STACK}-*")]
        wanted = {each.id for each in snapshot.tasks if each.desired_state == types.TASK_STATE_RUNNING}
        found += [f"a container of {each.service}" for each in self._world.containers() if each.id not in wanted]
        return found + [f"release or rehearsal {each.number}, unfinished" for each in self._history.unfinished()]


def _settings(change):
    return vars(change.setup) | {"replicas": change.replicas}


def _changed_by_commands(changes, since=0.0):
    """The names of these settings."""
    pairs = (
        map(_settings, (old, new)) for old, new in pairwise(changes) if new.author is Author.COMMAND and new.at >= since
    )
    return {name for old, new in pairs for name in new if old[name] != new[name]}


def _tasks(release):
    return [spec.task for spec in release.contents.services]


def _created_at(release):
    return seconds_of(release.meta.created_at)
