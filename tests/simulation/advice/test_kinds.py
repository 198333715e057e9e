"""Each kind of finding has a case in this directory, or a line in NOT_RUN that says why not.

`tests/unit/swarm/test_advice.py` lets the command line parse the commands of all kinds.
"""

from __future__ import annotations

from importlib import import_module
from pathlib import Path
from typing import get_args

from orchestrator.findings.finding import Kind
from tests import ROOT
from tests.simulation.advice.cases import (
    CASES,
)

NOT_RUN = {
    "its command only shows something": """
        node:cloned plugin:plugin-failed service:down service:job-failed service:not-ready service:restarting
        service:server-errors service:stalled service:starting source:deployment-failed volume:copy-in-use""",
    "it has no command: users wait, or repair their program, image or files": """
        certificate:ca-rotation image:image-lost image:image-one-holder service:anonymous-data service:not-listening
        service:unreachable service:untrusted-image source:image-failed source:new-image source:rolled-back
        stack:not-removed""",
    "it acts on a host, its network or its version": """
        manager:certificate-expired manager:no-leader manager:unreachable node:cannot-encrypt node:firewall node:no-console
        node:unconnected node:unfit swarm:address-doubled swarm:key-rotation swarm:mixed-versions swarm:no-relay
        swarm:upgrade-running swarm:upgrade-unfinished swarm:wireguard-go nodes:* paths:*""",
    "its command needs a part that this simulation lacks: agents, Raft, Git, clones, issuers or receivers": """
        certificate:ca-expiring manager:few-managers network:crowded network:hides-host-network service:data-elsewhere
        service:deploy-unfinished service:egress-refused source:image-refused source:image-unreachable source:superseded
        source:unreachable stack:needs-approval stack:rehearsal swarm:notifications swarm:proxy-dns volume:backup-failed
        volume:backup-missing volume:backups-elsewhere volume:contents-set-aside volume:moving volume:other-contents
        volume:size-limit sites:*""",
}  # MODULE:* stands for the open kinds of that module


def test_each_kind_is_run_or_says_why_not() -> None:
    for path in Path(__file__).parent.glob("test_*.py"):
        import_module(f"{__package__}.{path.stem}")  # that registers its cases
    run, excused = {each.finding for each in CASES}, " ".join(NOT_RUN.values()).split()
    assert run.isdisjoint(excused)
    listed = [each.split(":") for each in (*run, *excused)]
    assert {kind for _, kind in listed} - {"*"} == set(get_args(Kind))
    with_open_kinds = {path.stem for path in ROOT.glob("orchestrator/findings/*.py") if "OpenKind(" in path.read_text()}
    assert {module for module, kind in listed if kind == "*"} == with_open_kinds
