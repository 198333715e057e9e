"""`./dev bench --production [--megabytes 100]`: a rehearsed push of the production example, beside a plain one.

The example runs with postgres-ha on five hosts, and its database has a table of that size. Each push changes one line.
The time runs from `source sync`, which stands in for the webhook, until the release has served."""

import tempfile
import time
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

from swarm.v1.control_pb2 import GetRequest
from swarm.v1.stacks_pb2 import StackRequest

from tests.bench.rehearsal import ballast
from tests.bench.reporting import report, say
from tests.bench.subject import wait
from tests.soak import maintenance, shop
from tests.soak.limits import RELEASE
from tests.soak.plan import MANAGERS, SHOP, WORKERS
from tests.support.lab import TestLab, temporary_lab
from tests.support.labs.following import status_of
from tests.support.production import edit

REST = 10.0  # seconds before each push
POLL = 0.25  # seconds between two looks at its stage
_ORDER = "INSERT INTO shop_order (item, shipped_by) VALUES ('umbrella', '')"  # the check fails without one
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
            for query in (_ORDER, f"CREATE TABLE ballast AS {ballast(megabytes)}", "CHECKPOINT"):
                lab.swarmctl("exec", example.primary().id, "psql", "-c", query, timeout=RELEASE)
            for kind in ("rehearsed", "plain"):
                if kind == "plain":
                    _turn_off_rehearsals(example)
                for number in range(runs):
                    stages = _push(example, f"{kind[0]}{number}")
                    deployment = status_of(lab, SHOP)["deployments"][0]
                    assert bool(deployment.get("rehearsal_id")) == (kind == "rehearsed"), deployment
                    times["a push", kind].append(sum(stages.values()))
                    for stage, seconds in stages.items():
                        say(f"{kind:10}{seconds:7.1f} s  {stage}")
    report(["plain", "rehearsed"], times)


def _turn_off_rehearsals(example: shop.Shop) -> None:
    edit(example.repository.directory / "compose.yaml", _REHEARSAL, "")
    example.repository.push({})
    synced = example.lab.run("source", "sync", SHOP, timeout=RELEASE)
    assert "stack approve" in synced.stderr, synced
    request = status_of(example.lab, SHOP)["deployments"][0]["waiting_request"]
    example.lab.swarmctl("stack", "approve", SHOP, str(request), timeout=RELEASE)


def _push(example: shop.Shop, version: str) -> dict[str, float]:
    """The seconds of each stage."""

    def has_no_clone() -> bool:
        time.sleep(REST)
        return f"{SHOP}-rehearsal" not in example.lab.swarmctl("stack", "ls")

    wait(has_no_clone, "the last clone is removed", RELEASE)
    shop.set_version(example.repository.directory, version)
    commit = example.repository.push({})
    stages: dict[str, float] = defaultdict(float)
    with ThreadPoolExecutor(1) as pool:
        sync = pool.submit(example.lab.swarmctl, "source", "sync", SHOP, timeout=RELEASE)
        while not sync.done():
            began, stage = time.monotonic(), _stage(example.lab, commit)
            with suppress(TimeoutError):
                sync.result(POLL)
            stages[stage] += time.monotonic() - began
        sync.result()
    return stages


def _stage(lab: TestLab, commit: str) -> str:
    request: StackRequest = lab.ask(lambda stub: stub.GetStack(GetRequest(reference=SHOP))).requests[0]
    if request.commit != commit:
        return "Fetching and building"
    return request.detail.partition(":")[0] if request.stage == StackRequest.STAGE_REHEARSING else "Releasing"
