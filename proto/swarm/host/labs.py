"""Tells a daemon whether it runs on a host of a lab."""

from __future__ import annotations

import os

IN_LAB = "SWARM_IN_LAB"  # the environment variable


def in_lab() -> bool:
    return bool(os.environ.get(IN_LAB))
