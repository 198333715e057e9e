"""What succeeded with a release succeeds after the upgrade, with the same exit code and at least the same JSON fields.

The tests use the last two releases. `SWARM_TEST_RELEASES="1 3"` chooses others by their feature levels.
"""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.cluster.compatibility import manual
from tests.cluster.compatibility.compose_files import Project, distinct, projects_of
from tests.cluster.compatibility.corrected import is_corrected
from tests.cluster.compatibility.outcomes import Outcome, breaks
from tests.cluster.compatibility.swarms import SCRIPTS, Pair, Swarm, pair_of
from tests.support.examples import base_image
from tests.support.image_archives import busybox
from tests.support.manual import command_at
from tests.support.releases import KNOWN_ERRORS, RELEASES, Program

LEVELS = [int(level) for level in os.environ.get("SWARM_TEST_RELEASES", "").split()] or sorted(RELEASES)[-2:]
PAGE_TIMEOUT, EXAMPLE_TIMEOUT = 20, 90  # seconds for a command of the release; some wait for what a lab does not have

pytestmark = pytest.mark.logs_error(*KNOWN_ERRORS)


@pytest.fixture(
    scope="module", params=[pytest.param(level, marks=pytest.mark.xdist_group(str(level))) for level in LEVELS]
)
def pair(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Pair]:
    with pair_of(request.param, tmp_path_factory.mktemp("pair")) as both:
        yield both


@pytest.fixture(scope="module")
def last(tmp_path_factory: pytest.TempPathFactory) -> Program:
    """The last release. Its scenes go to older ones too, which had none."""
    return Program.of(max(RELEASES), tmp_path_factory.mktemp("last"))


def check(pair: Pair, found: list[str], outcomes: list[Outcome], at_least: float) -> None:
    """Fails for any break, and if so few inputs succeeded with the release that the comparison says little."""
    succeeded = sum(outcome.succeeded for outcome in outcomes)
    print(f"{succeeded} of {len(outcomes)} inputs succeeded with the release")
    if found := [line for line in found if not is_corrected(line, pair.level)]:
        pytest.fail("\n".join(found), pytrace=False)
    assert succeeded >= at_least * len(outcomes)


def needs_level(pair: Pair, level: int, what: str) -> None:
    if pair.level < level:
        pytest.skip(f"the release of level {pair.level} had no {what}")


def test_commands_keep_their_flags(pair: Pair) -> None:
    needs_level(pair, 3, "reference of its commands")
    for name, flags in manual.flags_by_command(pair.released.program.root).items():
        known = {flag for each in command_at(*name.split()).params for flag in (*each.opts, *each.secondary_opts)}
        assert flags - known <= {"--help"}, name


def test_the_scenes_for_dockers_api(pair: Pair, last: Program) -> None:
    needs_level(pair, 4, "Docker socket on its hosts")

    def play(swarm: Swarm) -> dict[str, Outcome]:
        command = [sys.executable, SCRIPTS / "play_scenes.py", swarm.lab.host("w2").docker_socket]
        output = subprocess.check_output(command, cwd=last.root, env=last.environment, timeout=900)
        return {title: Outcome.of_response(*response) for title, response in json.loads(output).items()}

    before, now = pair.on_both(play)
    found = [line for title in before if title in now for line in breaks(title, before[title], now[title])]
    check(pair, found, list(before.values()), at_least=0.3)


def test_compose_files(pair: Pair, tmp_path: Path) -> None:
    """Also those of the next release, because its tests show what it began to refuse."""
    needs_level(pair, 3, "stacks")
    projects = projects_of(pair.released.program)
    if later := [level for level in RELEASES if level > pair.level]:
        projects += projects_of(Program.of(min(later), tmp_path / "next"))
    places: dict[Path, Project] = {}
    for number, project in enumerate(distinct(projects)):
        places[directory := tmp_path / str(number) / "shop"] = project
        project.write(directory)
    found, outcomes = [], []
    for words in ("stack config --format json", "stack diff shop"):
        commands = [project.command(words, directory) for directory, project in places.items()]
        before, now = pair.on_both(lambda swarm, commands=commands: swarm.run_many(commands))
        for (directory, project), old, new in zip(places.items(), before, now, strict=True):
            found += breaks(f"{words} in {directory}, from {project.origin}", old, new)
        outcomes += before
    check(pair, found, outcomes, at_least=0.1)


def test_the_commands_of_the_manual_and_the_examples(pair: Pair, tmp_path: Path) -> None:
    root = pair.released.program.root
    (image := tmp_path / "busybox.tar").write_bytes(busybox())
    imports = [f"swarmctl image import {manual.SERVER} {image} {name}" for name in manual.IMAGES]
    imports.append(f"swarmctl image import {base_image()} examples")
    found, outcomes = [], []
    for number, script in enumerate([manual.Script("images", imports), manual.survey(root), *manual.scripts_of(root)]):
        for swarm in (pair.released, pair.upgraded):
            prepare(swarm.home / str(number), script, root)
        timeout = PAGE_TIMEOUT if script.page.startswith("docs/") else EXAMPLE_TIMEOUT
        for line in script.lines:
            before, broken = pair.compare(line, str(number), timeout)
            print(f"{script.page}: {line} → {before.code}", "" if before.succeeded else repr(before.said[-200:]))
            found += [f"{script.page}: {each}" for each in broken]
            outcomes.append(before)
        pair.run("; ".join(script.clean_up), str(number), EXAMPLE_TIMEOUT)
    check(pair, found, outcomes, at_least=0.4)


def prepare(directory: Path, script: manual.Script, root: Path) -> None:
    """Creates the working directory of a script. That of an example has its files, and the others."""
    (directory / "root").mkdir(parents=True)
    for name, text in script.files.items():
        (directory / name).write_text(text)
    if (root / "compose-examples").exists():
        (directory / "compose-examples").symlink_to(root / "compose-examples")
    if script.page.startswith("compose-examples/"):
        shutil.copytree((root / script.page).parent, directory, dirs_exist_ok=True)
