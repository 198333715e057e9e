"""What succeeded with the release succeeds after the upgrade, with the same exit code and at least the same JSON fields."""

from __future__ import annotations

import json
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.cluster.compatibility import manual
from tests.cluster.compatibility.compose_files import Project, distinct, projects_of
from tests.cluster.compatibility.exceptions import is_intended
from tests.cluster.compatibility.outcomes import Outcome, breaks
from tests.cluster.compatibility.swarms import SCRIPTS, Pair, Swarm, pair_of
from tests.support.examples import base_image
from tests.support.image_archives import busybox
from tests.support.manual import command_at
from tests.support.releases import KNOWN_ERRORS, RELEASES, Program

PAGE_TIMEOUT, EXAMPLE_TIMEOUT = 20, 90  # seconds for a command of the release; some wait for what a lab does not have

pytestmark = pytest.mark.logs_error(*KNOWN_ERRORS)


@pytest.fixture(scope="module")
def release(tmp_path_factory: pytest.TempPathFactory) -> Program:
    return Program.of(max(RELEASES), tmp_path_factory.mktemp("release"))


@pytest.fixture(scope="module")
def pair(release: Program, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Pair]:
    with pair_of(release, tmp_path_factory.mktemp("pair")) as both:
        yield both


def check(found: list[str], outcomes: list[Outcome], at_least: float) -> None:
    """Fails for any break, and if so few inputs succeeded with the release that the comparison says little."""
    succeeded = sum(outcome.succeeded for outcome in outcomes)
    print(f"{succeeded} of {len(outcomes)} inputs succeeded with the release")
    fail_unless_intended(found)
    assert succeeded >= at_least * len(outcomes)


def fail_unless_intended(found: list[str]) -> None:
    if unintended := [line for line in found if not is_intended(line)]:
        advice = "Mend these breaks. If users gain by one, add it to tests/cluster/compatibility/exceptions.py."
        pytest.fail("\n".join([advice, *unintended]), pytrace=False)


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


def test_the_commands_of_the_manual_and_the_examples(pair: Pair, release: Program, tmp_path: Path) -> None:
    root = release.root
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
    check(found, outcomes, at_least=0.4)


def prepare(directory: Path, script: manual.Script, root: Path) -> None:
    """Creates the working directory of a script. That of an example has its files, and the others."""
    (directory / "root").mkdir(parents=True)
    for name, text in script.files.items():
        (directory / name).write_text(text)
    (directory / "compose-examples").symlink_to(root / "compose-examples")
    if script.page.startswith("compose-examples/"):
        shutil.copytree((root / script.page).parent, directory, dirs_exist_ok=True)
