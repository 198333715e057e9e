"""Runs scripts in the checkout of a followed repository."""

import os
import subprocess

from orchestrator.features.delivery.sources.container import WORKSPACE_ON_HOST
from orchestrator.features.delivery.sources.workspace import SourceWorkspace


def within(kept: SourceWorkspace, script: str) -> bytes:
    """Runs it in the checkout."""
    entering = ["nsenter", f"--mount=/proc/{os.getpid()}/fd/{kept.namespace}"]
    return subprocess.check_output([*entering, "sh", "-ec", f"cd {WORKSPACE_ON_HOST}/files; {script}"], timeout=60)
