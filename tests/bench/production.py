"""`./dev bench --production [--megabytes 100]`: a rehearsed push of the production example, beside a plain one.

The example runs with postgres-ha on five hosts, and its database has a table of that size. Each push changes one line.
The time runs from `source sync`, which stands in for the webhook, until the release has served."""

from __future__ import annotations

import tempfile
import time
from collections import defaultdict
from pathlib import Path

from tests.bench.rehearsal import ballast
from tests.bench.reporting import report, say
from tests.bench.subject import wait
from tests.cluster.test_following import status_of
from tests.soak import maintenance, shop
from tests.soak.limits import RELEASE
from tests.soak.plan import MANAGERS, SHOP, WORKERS
from tests.support.lab import temporary_lab
from tests.support.production import edit

REST = 10.0  # seconds before each push
_REHEARSAL = "  rehearse: true\n  checks: {web: python3 -m django smoke_test}\n"


def main(megabytes: int, runs: int) -> None:
    times = defaultdict(list)
    with (
        tempfile.TemporaryDirectory(prefix="swarm-bench-") as directory,
        temporary_lab(len(MANAGERS), len(WORKERS), with_registry=False) as lab,
    ):
        maintenance.seal(lab)
        with shop.running(lab, Path(directory), standbys=True) as example:
            example.member.run(f"source update --interval=1h {SHOP}")
            for query in (f"CREATE TABLE ballast AS {ballast(megabytes)}", "CHECKPOINT"):
                lab.swarmctl("exec", example.primary().id, "psql", "-c", query, timeout=RELEASE)
            for kind in ("rehearsed", "plain"):
                if kind == "plain":
                    edit(example.repository.directory / "compose.yaml", _REHEARSAL, "")
                    _push(example, "unmeasured")  # the stack's stored policy still applies to it
                for number in range(runs):
                    seconds = _push(example, f"{kind[0]}{number}")
                    deployment = status_of(lab, SHOP)["deployments"][0]
                    assert bool(deployment.get("rehearsal_id")) == (kind == "rehearsed"), deployment
                    times["a push", kind].append(seconds)
                    say(f"{kind:10}{seconds:7.1f} s")
    report(["plain", "rehearsed"], times)


def _push(example: shop.Shop, version: str) -> float:
    def has_no_clone() -> bool:
        time.sleep(REST)
        return f"{SHOP}-rehearsal" not in example.lab.swarmctl("stack", "ls")

    wait(has_no_clone, "the last clone is removed", RELEASE)
    shop.set_version(example.repository.directory, version)
    example.repository.push({})
    began = time.monotonic()
    example.lab.swarmctl("source", "sync", SHOP, timeout=RELEASE)
    return time.monotonic() - began
