"""The results of a release that were wrong, and that we have corrected on purpose.

Anything else that differs is a break: mend the product. Differing from Docker does not make a result wrong.
The patterns match the lines of `outcomes.breaks`.
"""

from __future__ import annotations

import re

CORRECTED = {}


def is_corrected(line: str) -> bool:
    return any(re.search(pattern, line) for pattern in CORRECTED.values())
