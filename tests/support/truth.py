"""The check after each fault in a lab: if a client cannot reach a service, `status` exits with 1 and names it."""

import contextlib
import http.client
import json
from collections.abc import Callable

from tests.support.lab import TestLab
from tests.support.waiting import eventually


def problems_of(lab: TestLab, service: str, node: str = "") -> str:
    """The problems that `status` reports for the service. `node` is the manager to ask."""
    done = lab.run("status", "--format=json", node=node)
    assert done.stdout, done.stderr
    found = [
        each["problem"]
        for each in json.loads(done.stdout)["findings"]
        if (each["type"], each["name"], each["note"]) == ("service", service, False)
    ]
    assert done.returncode == 1 or not found
    return "\n".join(found)


def reachable_or_reported(lab: TestLab, service: str, request: Callable[[], object], node: str = "") -> None:
    """Waits for one of the two, because the swarm needs time to notice a fault. `request` raises or returns a false
    value if it fails."""

    def is_true() -> object:
        with contextlib.suppress(AssertionError, OSError, http.client.HTTPException):
            if request():
                return True
        return problems_of(lab, service, node)

    eventually(is_true, timeout=90, period=0.5)
