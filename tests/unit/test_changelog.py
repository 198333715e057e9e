"""The changelog tells users about each break that the shard `compatibility` tolerates."""

import re

from tests import ROOT
from tests.support.compatibility.exceptions import EXCEPTIONS, is_intended


def test_each_exception_quotes_one_line_of_the_top_section() -> None:
    top = re.split(r"^## ", (ROOT / "CHANGELOG.md").read_text(), flags=re.MULTILINE)[1].splitlines()
    counts = {each.changelog: sum(each.changelog in line for line in top) for each in EXCEPTIONS}
    assert counts == dict.fromkeys(counts, 1)


def test_no_exception_excuses_every_break() -> None:
    assert not is_intended("swarmctl anything → 0 became 1: Error: something")
    assert not is_intended("swarmctl anything --format json → no field .something")
