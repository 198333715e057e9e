"""Says how many tasks a service should be running, by what its user asked for. Pure.

The number of tasks that the controllers keep running falls in some outages: a task exits with 0 and is not restarted, a
global service loses its last node, or a restore stops the service. The expected number does not fall then. So progress
reports, findings, metrics and forecasts compare the running tasks with the expected number, not with `desired_task_count`.

The expected number falls only if the user stops, scales or removes the service, or if tasks finish that are meant to
finish.
"""

from swarm.basics.names import UNFINISHED_DEPLOY
from swarm.specs.scheduling.modes import is_job
from swarm.v1.types_pb2 import TASK_STATE_COMPLETE, Service

from orchestrator.core.controllers.modes import mode_of
from orchestrator.core.controllers.modes.stopped import with_stopped
from orchestrator.core.queries.pods import main_service_of
from orchestrator.core.queries.servers import is_server
from orchestrator.core.store import Snapshot
from orchestrator.core.store.states import has_run


def expected_task_count(snapshot: Snapshot, service: Service) -> int:
    """How many tasks the service should have running.

    For a job, these are the tasks of its last run that have not completed."""
    if service.removing or UNFINISHED_DEPLOY in service.spec.task.placement.constraints:
        return 0  # an unfinished deployment has a finding of its own
    mode = mode_of(with_stopped(service, False) if service.HasField("restore_stop") else service)
    desired = mode.desired_task_count(snapshot, service)
    if mode.follows_nodes and not desired and not is_job(service.spec):
        return int(_should_global_service_have_task(snapshot, service))
    pod = filter(None, (service, main_service_of(snapshot, service.id)))  # a sidecar ends with its main task
    return max(0, desired - max(_count_slots_finished_as_intended(snapshot, each) for each in pod))


def _count_slots_finished_as_intended(snapshot: Snapshot, service: Service) -> int:
    completed = mode_of(service).completed_task_count(snapshot, service)
    return 0 if completed and is_server(service, snapshot.tasks.of_service(service.id)) else completed


def _should_global_service_have_task(snapshot: Snapshot, service: Service) -> bool:
    """Whether a global service that fits no node should still have one task.

    It should if it has a domain or a published port, or has listened on a port, or if its last task that ran did not
    complete. Any other service that has never run may be waiting for its first node on purpose."""
    tasks = list(snapshot.tasks.of_service(service.id))
    last = max(filter(has_run, tasks), key=lambda task: task.meta.created_index, default=None)
    return is_server(service, tasks) or (last is not None and last.status.state != TASK_STATE_COMPLETE)
