"""`./dev bench --webhook`: what a webhook adds to a direct `stack deploy`, with a real Gitea on this machine.

Both build the same changed file. The time runs from the command's start, or from the webhook's request, until the release
is created. From then on the managers do the same for both."""

import json
import statistics
import time
from collections import defaultdict
from datetime import datetime

from tests.support.gitea import gitea
from tests.support.https.site import Site
from tests.support.https.visitor import enable_console
from tests.support.lab import TestLab, isolate, temporary_lab
from tests.support.labs.following import CONSOLE, application, follow, wait_for

AIM = 2.0  # seconds
REST = 2.0  # seconds before each measurement


def _seconds_until_release(lab: TestLab, began: float) -> float:
    newest = lab.swarmctl("stack", "history", "--format=full", "shop")
    return datetime.fromisoformat(json.loads(newest)[0]["meta"]["created_at"]).timestamp() - began


def main(runs: int) -> None:
    seconds = defaultdict(list)
    with temporary_lab(1, 0, with_registry=False) as lab, gitea(lab.layout.gateway) as server:
        isolate(lab, "m1")
        lab.import_busybox("base", "busybox")
        enable_console(lab, CONSOLE)
        repository, console = application(server, "shop"), Site(CONSOLE, lab.host("m1").address)
        (repository.directory / ".dockerignore").write_text(".git\n")
        assert follow(lab, repository).returncode == 0
        path = lab.swarmctl("source", "webhook", "shop").strip().removeprefix(f"https://{CONSOLE}")
        for run in range(runs):
            (repository.directory / "version").write_text(f"direct {run}")
            time.sleep(REST)
            began = time.time()
            lab.shell(f"stack deploy -c {repository.directory}/compose.yaml shop")
            seconds["stack deploy"].append(_seconds_until_release(lab, began))

            commit = repository.push({"version": f"pushed {run}"})
            time.sleep(REST)
            began = time.time()
            assert console.request(path, b"").status == 202
            time.sleep(2 * AIM)  # looking would take CPU time from the deployment
            wait_for(lab, "shop", commit, "served")
            seconds["webhook"].append(_seconds_until_release(lab, began))
    for name, times in seconds.items():
        print(f"{name:14}{statistics.median(times):6.2f} s ({min(times):.2f} to {max(times):.2f})")
    added = statistics.median(seconds["webhook"]) - statistics.median(seconds["stack deploy"])
    print(f"a webhook adds {added:.2f} s (aim: at most {AIM:g} s)")
