"""Releases behind the real proxy: a bad one rolls back by itself, and canaries get their share until they end."""

import re
from collections import Counter

from tests.support.https.lab import HttpsLab
from tests.support.https.load import keep_alive, load
from tests.support.waiting import eventually

ONLY_CANARY = {"Swarm-Canary": "always"}


def test_a_bad_release_rolls_back_and_canaries_get_their_share(https: HttpsLab) -> None:
    lab = https.lab
    settings = ("--update-failure-action=rollback", "--update-monitor=0s", "--rollback-monitor=0s", "--no-route-check")
    https.deploy("shop", "--domain=shop.test,port=80", "--replicas=2", "--env=VERSION=1", *settings)
    site = https.site("shop.test")

    def versions(requests: int, headers: dict[str, str] | None = None) -> Counter[str]:
        return Counter(site.request("/", headers=headers or {}).headers["X-Version"] for _ in range(requests))

    def running() -> set[str]:
        return {task.id for task in lab.running("shop")}

    with load(site, clients=[keep_alive], pause=0.01):
        done = lab.run("service", "update", "--update-monitor=10m", "--env-add=ERRORS=100", "shop", timeout=180)
    assert done.returncode == 7, done
    assert re.search(
        r"rolled back: .* of \d+ \(100 %\) from the new revision, 0 of \d+ \(0 %\) from the old", done.stderr
    )
    assert re.search(r"^2 +\d+ +\d+ \(100 %\) +~\d", done.stdout, re.MULTILINE), done.stdout

    shown = lab.swarmctl(
        "service", "update", "--update-monitor=0s", "--canary=1", "--canary-share=20", "--env-add=VERSION=2", "shop"
    )
    assert "The canary of service shop runs" in shown
    assert "2/2 (+1/1 canary)" in lab.swarmctl("service", "ls")
    assert "shop.3 (canary)" in lab.swarmctl("service", "ps", "shop")
    assert "has a canary of revision 3 (1 of 1 running)" in lab.run("status").stdout
    eventually(lambda: versions(1, ONLY_CANARY) == {"2": 1})

    tasks, leader = running(), lab.leader()
    lab.kill_manager(leader)
    assert 5 <= versions(50)["2"] <= 15
    assert versions(5, ONLY_CANARY) == versions(5, {"Cookie": "swarm-canary=always"}) == {"2": 5}
    eventually(lab.managers_reachable, timeout=60)
    assert re.search(r"^3 canary +[1-9]\d+ +0 \(0 %\)", lab.swarmctl("service", "compare", "shop"), re.MULTILINE)
    assert running() == tasks

    with load(site, clients=[keep_alive], pause=0.05) as requests:
        lab.swarmctl("service", "promote", "shop", timeout=180)
        tasks = {task.id for task in lab.wait_running("shop", 2)}
        assert versions(10) == {"2": 10}
        lab.swarmctl("service", "update", "--canary=1", "--env-add=VERSION=3", "shop")
        eventually(lambda: versions(1, ONLY_CANARY) == {"3": 1})
        lab.swarmctl("service", "rollback", "shop")
        eventually(lambda: running() == tasks and versions(10) == {"2": 10})
    assert requests.lost == []
