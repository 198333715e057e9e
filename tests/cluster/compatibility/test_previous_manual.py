"""The commands of the release's manual still succeed after the upgrade."""

from pathlib import Path

import pytest

from tests.support.compatibility import manual
from tests.support.compatibility.checks import compare_scripts
from tests.support.compatibility.swarms import Pair
from tests.support.releases import KNOWN_ERRORS, Program

pytestmark = pytest.mark.logs_error(*KNOWN_ERRORS)


def test_the_commands_of_the_manual(pair: Pair, release: Program, tmp_path: Path) -> None:
    pages = [each for each in manual.scripts_of(release.root) if not each.page.startswith("compose-examples/")]
    compare_scripts(pair, release.root, [manual.survey(release.root), *pages], tmp_path)
