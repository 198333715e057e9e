"""Moves tasks to other nodes, as planned by `rebalancing`. A move begins with a new task in the same slot on the other node."""

from collections.abc import Callable, Iterable

from swarm.basics.clock import timestamp
from swarm.rules.restores import is_isolated
from swarm.v1.types_pb2 import (
    REBALANCE_AUTO,
    TASK_STATE_NEW,
    TASK_STATE_READY,
    TASK_STATE_RUNNING,
    UPDATE_ORDER_STOP_FIRST,
    Service,
    Task,
    TaskStatus,
)

from orchestrator.core.controllers.expectations import ReadinessPlanner
from orchestrator.core.controllers.rebalancing import Move, plan_moves
from orchestrator.core.services.roles import with_data_role
from orchestrator.core.services.sole_writers import never_overlaps_tasks
from orchestrator.core.services.update_defaults import effective_update_config
from orchestrator.core.services.upgrades import DataSettings
from orchestrator.core.store import Create, Decision, Snapshot

SETTLE_DELAY = 30.0  # seconds without a change of any node before automatic rebalancing begins
CHECK_INTERVAL = 10.0  # seconds between two checks while tasks move


def rebalances_automatically(service: Service) -> bool:
    return service.spec.rebalance == REBALANCE_AUTO


def rebalance(snapshot: Snapshot, now: float, new_id: Callable[[], str]) -> Decision:
    """Begins to move tasks to emptier nodes, for all services with automatic rebalancing. Also says when to check again."""
    if is_isolated(snapshot.cluster):  # a task would lose its egress on the new host
        return Decision()
    plan = plan_moves(snapshot, filter(rebalances_automatically, snapshot.services), now)
    again = now + CHECK_INTERVAL if plan.begin or plan.later or plan.under_way else None
    return Decision(tuple(begin_moves(snapshot, plan.begin, now, new_id)), again)


def begin_moves(snapshot: Snapshot, moves: Iterable[Move], now: float, new_id: Callable[[], str]) -> list[Create]:
    return [Create(_new_task_for_move(snapshot, move, now, new_id())) for move in moves]


def _new_task_for_move(snapshot: Snapshot, move: Move, now: float, task_id: str) -> Task:
    service = snapshot.services[move.task.service_id]
    stop_first = effective_update_config(snapshot, service).order == UPDATE_ORDER_STOP_FIRST or never_overlaps_tasks(
        snapshot, service
    )
    task = Task(
        id=task_id,
        service_id=service.id,
        revision_id=service.revision_id,
        slot=move.task.slot,
        node_id=move.node_id,
        desired_state=TASK_STATE_READY if stop_first else TASK_STATE_RUNNING,
        status=TaskStatus(state=TASK_STATE_NEW, at=timestamp(now)),
        service_name=service.spec.name,
        sidecars=move.task.sidecars,
    )
    task = with_data_role(snapshot, service, task)
    return DataSettings(snapshot, service).add_settings_to(ReadinessPlanner(snapshot, service).add_checks_to(task))
