"""What an operator must be able to trust. Each rule compares a command's answer with the containers."""

import json

from swarm.basics.errors import Conflict, DeadlineExceeded, FailedPrecondition, OutcomeUnknown, Unavailable

from tests.support.simulations.swarm.overlaps.evidence import LAG, is_bad
from tests.support.simulations.swarm.overlaps.office import COLLECTOR, JOB, LASTING, WORKER

SUCCESS = "exit code 0 is true"
OVERTAKEN = "exit code 4 is true"
FAILURE = "exit code 7 is true"
ENDS = "every command ends"
HEALTHY = '"healthy" is true'
STAYS = "a rollback undoes only its own change"
KEEPS_WORKING = "a bad change leaves a good task"

WRITE_TIME, WRITE_TIME_IN_ELECTION = 1.0, 20.0  # seconds from the start of a command to its write
AT_ONCE = 5.0  # seconds


class Round:
    """Judges the commands that run between two states of rest."""

    def __init__(self, world, containers):
        self._world, self._containers, self._fail = world, containers, world.fail
        self.before = containers.settings()
        self.commands = []
        self.has_election = False

    # ---------------------------------------------------------------------------------------------------- exit codes

    def check_exit(self, command):
        """Right after the command has ended."""
        code = command.exit.code
        if code == 0:
            self._check_success(command)
        elif code == Conflict.exit_code:
            self._check_overtaken(command)
        elif code == DeadlineExceeded.exit_code:
            self._check_failure(command)
        elif code is None:
            self._fail(ENDS, f"{command} still waits: {command.exit.last_line}")
        elif command.undoes and code == FailedPrecondition.exit_code:
            pass  # a service with `failure_action: rollback` has gone back already
        elif not (self.has_election and code in (Unavailable.exit_code, OutcomeUnknown.exit_code)):
            self._fail(ENDS, f"{command} is refused with exit code {code}: {command.exit.last_line}")

    def _check_success(self, command):
        containers = self._containers
        if command.is_bad:
            self._fail(SUCCESS, f"{command} succeeds, although its change cannot work")
        for setting, value in command.changes.items():
            service, name = setting
            if service == JOB:
                if not containers.has_migrated(value):
                    self._fail(SUCCESS, f"{command} succeeds, but the job has not completed with {value}")
            elif not any(self._has_converged(command, setting, at) for at in self._moments(command, service)):
                self._fail(SUCCESS, f"{command} has set {name} to {value}, but {containers.describe(service)}")

    def _moments(self, command, service):
        """A command for several services waits for one after the other, so its answer for the first ones is older."""
        moments = self._containers.recent_moments()
        if len({service for service, _ in command.changes}) > 1:
            lives = (each for each in self._containers.lives if each.service == service)
            moments += [at for each in lives for at in (each.began, each.ended) if command.began < at <= command.ended]
        return moments

    def _has_converged(self, command, setting, at):
        containers, service, value = self._containers, setting[0], command.changes[setting]
        if setting[1] == "replicas":  # surplus containers may still be stopping
            return len(containers.running(service, at)) >= value
        if "rollback" in command.words and setting[1] != "constraint":  # its old containers may still be stopping
            new = [each for each in containers.running(service, at) if each.settings[setting[1]] == value]
            return containers.are_enough(service, self._replicas(), new)
        return containers.values(setting, at) == {value} and containers.is_complete(service, self._replicas(), at)

    def _check_overtaken(self, command):
        others = (each for each in self.commands if each.user != command.user)
        rivals = [
            each
            for each in others
            if self._may_follow(each, command.undoes or command) and command.conflicts_with(each)
        ]
        if not rivals:
            self._fail(OVERTAKEN, f"nobody has set another value since {command} began: {command.exit.last_line}")
        elif rivals[0].user not in command.exit.output:
            self._fail(OVERTAKEN, f"{command} does not name {rivals[0].user}: {command.exit.last_line}")
        elif command.ended > max(map(self._written_by, (command, rivals[-1]))) + AT_ONCE:
            self._fail(OVERTAKEN, f"{command} learns late that {rivals[-1]} has overtaken it")

    def _check_failure(self, command):
        began = (command.undoes or command).began
        # If a release fails, all its services go back.
        related = {service for each in self.commands if each.services & command.services for service in each.services}
        has_crashed = self._containers.has_crashed(related, began - LAG)
        is_stuck = any(
            other.changes.get((service, "constraint")) for other in self.commands for service in command.services
        )
        if not (has_crashed or is_stuck):
            self._fail(FAILURE, f"{command} fails, but no container has crashed: {command.exit.last_line}")

    # ------------------------------------------------------------------------------------------------------- at rest

    def wrong_settings(self):
        """Empty if all services run what the commands of the round may have left."""
        containers, wrong = self._containers, []
        for setting in self.before:
            values, allowed = containers.values(setting), self._allowed(setting)
            if len(values) != 1 or not values <= allowed:
                expected = " or ".join(sorted(repr(str(each)) for each in allowed))
                wrong.append(f"{setting[1]} should be {expected}, but {containers.describe(setting[0])}")
        return wrong

    def _allowed(self, setting):
        """The value of a command that has succeeded, or of a later one. Nothing stays of a bad command that has failed."""
        writers = [each for each in self.commands if setting in each.writes]
        writers = [each for each in writers if not (each.is_bad and each.exit.code == DeadlineExceeded.exit_code)]
        succeeded = [each for each in writers if each.exit.code == 0]
        last = [each for each in writers if all(self._may_follow(each, other) for other in succeeded)]
        values = {each.writes[setting] for each in last} | (set() if succeeded else {self.before[setting]})
        return {each for each in values if not is_bad(each)}

    def check_good_tasks(self, since):
        """These services have several replicas, and no port or health check that could warn of a bad version."""
        lives = self._containers.lives
        for life in [
            each for each in lives if each.service in (WORKER, COLLECTOR) and since < each.ended < float("inf")
        ]:
            if all(each.program.is_bad for each in self._containers.running(life.service, life.ended)):
                ago = self._world.loop.time() - life.ended
                self._fail(KEEPS_WORKING, f"{ago:.0f} s ago, {life.service} had no good container left")

    # -------------------------------------------------------------------------------------------------------- status

    def check_status(self, ended, *, is_at_rest=False, stopped=()):
        """A service counts as healthy unless a problem names it, or the managers say that they do not know."""
        containers = self._containers
        findings = json.loads(ended.output).get("findings", []) if ended.output.startswith("{") else None
        problems = [each for each in findings or () if not each.get("note")]
        if (ended.code == 0) != (findings is not None and not problems):
            self._fail(HEALTHY, f"`status` exits with {ended.code}, and has {len(problems)} problems")
        if findings is None or any(each["type"] in ("swarm", "manager") for each in problems):
            return
        for service in sorted({*LASTING} - {*stopped} - {each["name"] for each in problems}):
            runs = any(containers.running(service, at) for at in containers.recent_moments())
            if not runs or (is_at_rest and not containers.is_complete(service, self._replicas())):
                self._fail(HEALTHY, f"`status` has no problem with {service}, but {containers.describe(service)}")

    # ------------------------------------------------------------------------------------------------------- helpers

    def _replicas(self):
        setting = WORKER, "replicas"
        return {self.before[setting], *(each.writes[setting] for each in self.commands if setting in each.writes)}

    def _may_follow(self, later, earlier):
        return self._written_by(later) > earlier.began

    def _written_by(self, command):
        if command.words[0] == "secret":  # it updates one service after the other
            return command.ended
        return command.began + (WRITE_TIME_IN_ELECTION if self.has_election else WRITE_TIME)
