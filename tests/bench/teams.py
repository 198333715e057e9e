"""`./dev bench --teams`: a member's list of 500 services beside an administrator's, from the real API over TLS.

Client and manager share this process, so its CPU time is the cost of both."""

import statistics
import tempfile
import time
from collections import defaultdict
from contextlib import ExitStack, closing
from pathlib import Path

from swarm.v1 import types_pb2 as types
from swarm.v1.control_pb2 import ListRequest
from swarm.v1.teams_pb2 import Team, TeamSpec

from orchestrator.client.session import Session
from orchestrator.client.target import Target
from orchestrator.core.store import Create
from tests.support.managers.api import ServedApi, web
from tests.support.members import served_to_members

SERVICES = 500
LISTS = 10  # of each user in one run
AIM = 1.2
USERS = {"admin": "an administrator", "ann": "a member who deploys", "eve": "a member who views"}


def main(runs: int) -> None:
    seconds = defaultdict(list)
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        api = stack.enter_context(ServedApi(directory / "control.sock"))
        host = stack.enter_context(served_to_members(api, directory))
        api.commit([Create(Team(id="t", spec=TeamSpec(name="shop")))])
        api.commit([Create(each) for number in range(SERVICES) for each in _running(f"shop-{number}")])
        sessions = {user: Session(Target(host=host, tls=directory / user).find()) for user in USERS}
        managers = {user: stack.enter_context(closing(each)).control() for user, each in sessions.items()}
        for user in list(USERS) * runs * LISTS:
            began = time.process_time()
            assert len(managers[user].call(lambda stub: stub.ListServices, ListRequest()).services) == SERVICES
            seconds[user].append(time.process_time() - began)
    print(f"CPU time for a list of {SERVICES} services (aim: at most {AIM} times an administrator's)")
    for user, title in USERS.items():
        median = statistics.median(seconds[user])
        print(f"{title:24}{1000 * median:6.1f} ms{median / statistics.median(seconds['admin']):7.2f}")


def _running(name: str) -> tuple[types.Service, types.Task]:
    task = types.Task(id=name, service_id=name, service_name=name, slot=1, node_id="m1")
    task.desired_state = task.status.state = types.TASK_STATE_RUNNING
    return types.Service(id=name, spec=web(name, replicas=1)), task
