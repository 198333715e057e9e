"""A world whose routed services get requests, with a model of the proxies and of the leader's judge."""

import random
from collections.abc import Callable
from dataclasses import astuple, replace
from typing import Any

from swarm.specs.scheduling.modes import canary_percent
from swarm.v1.control_pb2 import UpdateServiceRequest
from swarm.v1.types_pb2 import Service, ServiceSpec, Task

from orchestrator.api.services.requests import change_service
from orchestrator.core.controllers.judging import (
    INTERVAL,
    TimeWindows,
    changes_storing_verdicts,
    due_error_rate_check,
    may_check_error_rate,
    nodes_of_other_services_in_stack,
)
from tests.support.responses import Responses
from tests.support.simulations.control_plane.world import World, copy_of_spec, service_spec

STEP = 0.5  # seconds


def routed_spec(replicas: int, domain: str = "shop.test") -> ServiceSpec:
    spec = service_spec(replicas)
    spec.routes.add(domain=domain, port=80)
    return spec


class ReleaseWorld(World):
    """Tasks of the image `broken` answer every request with 5xx."""

    def __init__(self, seed: int, **options: Any) -> None:
        super().__init__(seed, **options)
        self.requests = 20  # in each step, for each service
        self.has_judge = True
        self.is_broken: Callable[[Task], bool] = lambda task: self.image_of(task) == "broken"
        self._responses: dict[str, Responses] = {}
        self._clients = random.Random(seed)
        self.after(STEP, self._step)

    def image_of(self, task: Task) -> str:
        return self.snapshot.revisions[task.revision_id].spec.task.container.image

    def request(self, service_id: str, change: Callable[[ServiceSpec], None] | None = None, **fields: Any) -> None:
        """Calls `UpdateService`."""
        service = self.snapshot.services[service_id]
        request = UpdateServiceRequest(reference=service_id, version=service.meta.version, **fields)
        spec = copy_of_spec(service.spec)
        if change is not None:
            change(spec)
        request.spec.CopyFrom(spec)
        self._api(change_service(self.snapshot, request, self.now, ids=self.new_id).changes)

    def _step(self) -> None:
        for service in sorted(self.snapshot.services.routed(), key=lambda service: service.id):
            responses = self._responses.setdefault(service.id, Responses())
            for task in self._chosen(service):
                responses.add(self.now, task.id, task.revision_id, failed=self.is_broken(task))
            trial = (
                due_error_rate_check(self.snapshot, service, self.now)
                if self.has_judge and may_check_error_rate(service)
                else None
            )
            if trial is not None and (trial.finished or self.now % INTERVAL < STEP):
                traffic = TimeWindows(*(responses.last(seconds, self.now) for seconds in astuple(trial.windows)))
                asked = nodes_of_other_services_in_stack(self.snapshot, trial, self.now)
                trial = replace(
                    trial, is_disturbed=trial.is_disturbed or not all(self.agents[node.id].reachable for node in asked)
                )
                if changes := changes_storing_verdicts(self.snapshot, trial, traffic):
                    assert not self.commit("judge", changes).error_kind
        self.after(STEP, self._step)

    def _chosen(self, service: Service) -> list[Task]:
        tasks, percent = self.serving(service.id), canary_percent(service)
        canaries = [task for task in tasks if task.revision_id == service.canary.revision_id]
        others = [task for task in tasks if task not in canaries]
        sides = [canaries if self._clients.random() * 100 < percent else others for _ in range(self.requests)]
        return [self._clients.choice(side or tasks) for side in sides if tasks]
