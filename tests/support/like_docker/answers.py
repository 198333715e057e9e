"""Reads a scene with each reading request of Docker's API, and each reading command of its client."""

import json
import re
from collections.abc import Iterator
from typing import Any

from tests.support.docker26 import Client
from tests.support.like_docker.engine.recording import Engine
from tests.support.like_docker.scene import CONTAINERS, IMAGE, TASKS, Scene, node_id

NETWORKS = ("back", "unused", "local", "ingress", "shop_default", "bridge", "host", "none")
ON_WORKER = " on the worker"


def answers(scene: Scene) -> dict[str, Any]:
    """The answers by their titles. A title has the same text on each swarm, so it names no id."""
    ids = _ids(scene)
    found = {}
    for title, host in _readings(scene):
        line = re.sub("|".join(ids), lambda word: ids[word[0]], title.removesuffix(ON_WORKER))
        found[title] = _get(host, line) if line.startswith("/") else _run(host, line)
    return found


def _ids(scene: Scene) -> dict[str, str]:
    docker = scene.manager
    return {
        "MANAGER": node_id(docker),
        "WORKER": node_id(scene.worker),
        "TASK": docker("service", "ps", "--quiet", "--no-trunc", "web").split()[0],
        "CONTAINER": docker("ps", "--quiet", "--filter", "name=web.1"),
        "SERVICES": " ".join(TASKS),
        "SINCE": scene.since,
        "UNTIL": scene.until,
    }


def _readings(scene: Scene) -> Iterator[tuple[str, Client]]:
    """The titles, and the hosts that answer. Words in capitals stand for the values of `_ids`."""
    requests = [
        *("/version", "/info", "/swarm", "/swarm/unlockkey", "/system/df", "/events?since=SINCE&until=UNTIL"),
        *("/nodes", "/nodes/MANAGER", "/services", "/services?status=true", "/tasks", "/tasks/TASK"),
        *(f"/services/{name}" for name in ("web", "job", "rolled-back")),
        "/services/plain?insertDefaults=true",
        *("/networks", *(f"/networks/{name}" for name in NETWORKS), "/networks/back?verbose=true"),
        *("/secrets", "/secrets/password", "/configs", "/configs/settings", "/plugins"),
        *("/volumes", "/volumes/data", "/images/json", f"/images/{IMAGE}/json", f"/images/{IMAGE}/history"),
        *("/containers/json?all=1", *(f"/containers/{name}/json" for name in (*CONTAINERS, "CONTAINER"))),
        *("/containers/CONTAINER/top", "/containers/CONTAINER/stats?stream=false"),
    ]
    lists = [
        *(f"{kind} ls" for kind in ("node", "service", "stack", "network", "secret", "config", "volume", "image")),
        *("node ps MANAGER WORKER", "service ps SERVICES", "stack ps shop", "stack services shop"),
        *(f"service ps --filter desired-state={state} crashing job web" for state in ("running", "shutdown")),
        *("ps --all", "system df", f"history {IMAGE}", "stats --no-stream CONTAINER"),
    ]
    texts = [
        *("node inspect --pretty MANAGER", "node inspect --pretty WORKER"),
        *(f"service inspect --pretty {name}" for name in ("plain", "web", "job", "everywhere", "paused", "updated")),
        *("secret inspect --pretty password", "config inspect --pretty settings", "port running"),
        *("service logs --timestamps job", "service logs --raw crashing", "logs --timestamps exited"),
    ]
    for line in (*requests, *(f"{line} --format json" for line in lists), *texts):
        yield line, scene.manager
    for line in ("/info", "/swarm", "/nodes", "/services", "/networks"):
        yield line + ON_WORKER, scene.worker


def _get(host: Client, request: str) -> Any:
    path, _, query = request.partition("?")
    engine = Engine(host.host.removeprefix("unix://"))
    status, body = engine.send(f"GET {path}", **dict(pair.split("=") for pair in query.split("&") if pair))
    return body if status == 200 else {"status": status}


def _run(host: Client, line: str) -> Any:
    """The rows of a list, or the lines of another command by their first words."""
    lines = host(*line.split()).partition("TLS Info:")[0].splitlines()  # the requests cover the certificates
    if line.endswith("json"):
        return list(map(json.loads, lines))
    found: dict[str, list[str]] = {}
    for first, *rest in filter(None, map(str.split, lines)):
        found.setdefault(first, []).append(" ".join(rest))
    return found
