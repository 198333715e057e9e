"""A new background loop needs a test that fails it."""

import re

from tests.support.registered_loops import ROOT, registered_loops


def test_each_file_that_registers_a_loop_has_a_test() -> None:
    sources = (str(path.relative_to(ROOT)) for top in ("agent", "orchestrator") for path in (ROOT / top).rglob("*.py"))
    tests = "".join(path.read_text() for path in ROOT.glob("tests/unit/**/test_loops.py"))
    assert set(filter(registered_loops, sources)) == set(re.findall(r'\.assert_failed_all_of\("(.+?)"\)', tests))
