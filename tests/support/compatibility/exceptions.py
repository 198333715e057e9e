"""What worked with the previous release, and was changed on purpose. Anything else that differs is a break: mend the product.

To add an exception, first tell users what to do in the top section of CHANGELOG.md. Then add an entry here, with some words
of that line, and a pattern for the lines that the failed test has printed. A release empties the list.
"""

import re
from typing import NamedTuple


class Change(NamedTuple):
    changelog: str  # a part of exactly one line of the top section, which tests/unit/test_changelog.py checks
    pattern: str  # searched in each break, such as `swarmctl node ls --format json → no field .ID`


EXCEPTIONS = (
    Change(
        changelog="a script reads `defaults_level`",
        pattern=r"swarmctl (system )?info .*→ no field \.nodes.*\.defaults_level$",
    ),
)


def is_intended(line: str) -> bool:
    return any(re.search(each.pattern, line) for each in EXCEPTIONS)
