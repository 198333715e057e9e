"""Runs scripts in both swarms, and fails for the breaks that nobody has intended."""

import shutil
from pathlib import Path

import pytest

from tests.support.compatibility import manual
from tests.support.compatibility.exceptions import is_intended
from tests.support.compatibility.outcomes import Outcome
from tests.support.compatibility.swarms import Pair
from tests.support.examples import base_image
from tests.support.image_archives import busybox

PAGE_TIMEOUT, EXAMPLE_TIMEOUT = 20, 90  # seconds for a command of the release; some wait for what a lab does not have


def check(found: list[str], outcomes: list[Outcome], at_least: float) -> None:
    """Fails for any break, and if so few inputs succeeded with the release that the comparison says little."""
    succeeded = sum(outcome.succeeded for outcome in outcomes)
    print(f"{succeeded} of {len(outcomes)} inputs succeeded with the release")
    fail_unless_intended(found)
    assert succeeded >= at_least * len(outcomes)


def fail_unless_intended(found: list[str]) -> None:
    if unintended := [line for line in found if not is_intended(line)]:
        advice = "Mend these breaks. If users gain by one, add it to tests/support/compatibility/exceptions.py."
        pytest.fail("\n".join([advice, *unintended]), pytrace=False)


def compare_scripts(pair: Pair, root: Path, scripts: list[manual.Script], tmp_path: Path) -> None:
    """`root` is the release's checkout."""
    (image := tmp_path / "busybox.tar").write_bytes(busybox())
    imports = [f"swarmctl image import {manual.SERVER} {image} {name}" for name in manual.IMAGES]
    imports.append(f"swarmctl image import {base_image()} examples")
    found, outcomes = [], []
    for number, script in enumerate([manual.Script("images", imports), *scripts]):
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
