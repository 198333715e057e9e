"""Follows the advice of `status` literally, as a user in a hurry would."""

import re
import shlex
import time
from collections.abc import Iterator

from tests.soak import observing, rules
from tests.soak.clients import Clients
from tests.soak.facts import Advised, Problem
from tests.soak.limits import Limits, lasting
from tests.soak.operations import run_client
from tests.soak.promises import Trial
from tests.support.lab import TestLab

AFTERMATH = 15.0  # seconds in which harm would show
EFFECT = 120.0  # seconds in which the problem must end
# Other groups of commands, such as `login` and `swarm upgrade`, would connect to machines outside the lab.
_COMMAND = re.compile(r"swarmctl ((?:node|service|source|stack|volume) .+?)(?=[`,;]| \(|\.\s|\.?$)")
_READING = {"explain", "history", "inspect", "logs", "ls", "ps", "show"}
_NEEDS_INPUT = re.compile(r"[<>|]|\b[A-Z]{2,}\b|^stack deploy")
_OVERRIDE = "To accept"  # what follows announces its harm


def command_in(advice: str, node: str, spare: str = "") -> str:
    """The first command that changes something. Empty if each needs a file or a decision.

    `node` stands for NODE, and `spare` for a new HOST. The command that takes one also asks for a confirmation."""
    for found in _COMMAND.findall(advice.partition(_OVERRIDE)[0]):
        command, words = found.replace("NODE", node), found.split()
        if spare:
            command = command.replace("HOST", f"{spare} --yes")
        if len(words) > 2 and words[1] not in _READING and not _NEEDS_INPUT.search(command):
            return command
    return ""


def follow(lab: TestLab, clients: Clients, problem: Problem, limits: Limits, spare: str = "") -> Iterator[Trial]:
    """Does nothing if the problem has ended meanwhile, or if its advice has no command."""

    def remaining() -> list[Problem]:
        return [each for each in observing.problems(lab, clients.manager) if each.key == problem.key]

    current = remaining()
    command = command_in(current[0].advice, clients.manager, spare) if current else ""
    if not command:
        return
    began = time.time()
    working = [client for client, own in clients.since(0).items() if rules.is_served(own)]
    ended = run_client(lab, shlex.split(command), clients.manager)
    time.sleep(AFTERMATH)
    remains = bool(ended.code or lasting(remaining, EFFECT))
    advised = Advised(current[0], f"swarmctl {command}", ended, remains)
    yield from rules.helped(advised, clients.since(began, working), limits.advice)
