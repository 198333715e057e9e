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
        changelog="a script gives `--defaults-level`",
        pattern=r"swarm (init|update) .*--defaults-level",
    ),
    Change(
        changelog="a script reads `manager` from `swarmctl version --format json`",
        pattern=r"swarmctl version --format (json|full) → no field \.manager$",
    ),
    Change(
        changelog="a Compose file has a near miss of one of the swarm's keys",
        pattern=r"0 became 2: .*x-[\w-]+: this would have no effect \(if the key is your own",
    ),
    Change(
        changelog="Kubernetes files have a misspelt field",
        pattern=r"0 became 2: .*: this field would have no effect; do you mean",
    ),
    Change(
        changelog="a script reads names or `profiles` from `stack config`",
        pattern=r"stack config .* → no field \.(name|(networks|volumes|secrets|configs)\..+\.name|services\..+\.profiles)$",
    ),
    Change(
        changelog="a new service mounts a path of the project, and a constraint names its node",
        pattern=r"became 2: .*bind\.x-on-node",
    ),
    Change(
        changelog="a script reads a top-level `x-` key from `stack config`",
        pattern=r"stack config .* → no field \.x-(checks|context|domains|release-defaults)$",
    ),
    Change(  # the stand-in for the manual's image `api` listens on another port
        changelog="the port of a domain is still closed at the start timeout",
        pattern=r"port=8080,strip-path api → 0 became 7: .*port 8080 is closed",
    ),
)


def is_intended(line: str) -> bool:
    return any(re.search(each.pattern, line) for each in EXCEPTIONS)
