"""What succeeded with the release succeeds after the upgrade, with the same exit code and at least the same JSON fields."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.compatibility import manual
from tests.support.compatibility.checks import check, compare_scripts, fail_unless_intended
from tests.support.compatibility.compose_files import Project, distinct, projects_of
from tests.support.compatibility.outcomes import Outcome, breaks
from tests.support.compatibility.swarms import SCRIPTS, Pair, Swarm
from tests.support.manual import command_at
from tests.support.releases import KNOWN_ERRORS, Program

pytestmark = pytest.mark.logs_error(*KNOWN_ERRORS)


def test_commands_keep_their_flags(release: Program) -> None:
    commands = manual.flags_by_command(release.root)
    assert "--replicas" in commands["service create"]
    found = []
    for name, flags in commands.items():
        known = {flag for each in command_at(*name.split()).params for flag in (*each.opts, *each.secondary_opts)}
        found += [f"swarmctl {name} {flag} → no such flag" for flag in sorted(flags - known - {"--help"})]
    fail_unless_intended(found)


def test_the_scenes_for_dockers_api(pair: Pair, release: Program) -> None:
    def play(swarm: Swarm) -> dict[str, Outcome]:
        command = [sys.executable, SCRIPTS / "play_scenes.py", swarm.lab.host("w2").docker_socket]
        output = subprocess.check_output(command, cwd=release.root, env=release.environment, timeout=900)
        return {title: Outcome.of_response(*response) for title, response in json.loads(output).items()}

    before, now = pair.on_both(play)
    found = [line for title in before if title in now for line in breaks(title, before[title], now[title])]
    check(found, list(before.values()), at_least=0.3)


def test_compose_files(pair: Pair, release: Program, tmp_path: Path) -> None:
    places: dict[Path, Project] = {}
    for number, project in enumerate(distinct(projects_of(release))):
        places[directory := tmp_path / str(number) / "shop"] = project
        project.write(directory)
    found, outcomes = [], []
    for words in ("stack config --format json", "stack diff shop"):
        commands = [project.command(words, directory) for directory, project in places.items()]
        before, now = pair.on_both(lambda swarm, commands=commands: swarm.run_many(commands))
        for (directory, project), old, new in zip(places.items(), before, now, strict=True):
            found += breaks(f"{words} in {directory}, from {project.origin}", old, new)
        outcomes += before
    check(found, outcomes, at_least=0.1)


def test_the_commands_of_the_examples(pair: Pair, release: Program, tmp_path: Path) -> None:
    examples = [each for each in manual.scripts_of(release.root) if each.page.startswith("compose-examples/")]
    compare_scripts(pair, release.root, examples, tmp_path)
