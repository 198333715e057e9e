"""The opposite of the ledger's rule: protections must not harm a service that has no data.

A service without data, or with only logs and caches, returns by itself after any single host dies, and a bad release of it
always ends. The check begins after a history, so the service has all that its commands and failures have left.
"""

from collections.abc import Callable

from swarm.v1 import stacks_pb2 as stacks
from swarm.v1 import types_pb2 as types

from tests.support.simulations.volumes.ordinary import table
from tests.support.simulations.volumes.ordinary.commands import Operator
from tests.support.simulations.volumes.ordinary.programs import Fault, fault_of
from tests.support.simulations.volumes.ordinary.world import StorageWorld

RETURNS_WITHIN = 30  # seconds; less than any wait for data
ENDS_WITHIN = 90  # seconds for each replica: the start timeout, a stop, and the rollback
ATTEMPTS = 6  # with the failure action `continue`, so many tasks of a slot may use their start timeout
_BUSY_SERVICE = (types.UPDATE_STATE_UPDATING, types.UPDATE_STATE_ROLLBACK_STARTED)
_BUSY_RELEASE = (stacks.RELEASE_STATE_PENDING, stacks.RELEASE_STATE_UPDATING)


def check_healing(operator: Operator) -> None:
    """Call this when all hosts are back and all services run."""
    world = operator.world
    if any(table.paths_with_data(each.program) for each in operator.entries if each is not operator.later):
        return
    world.write_rate = 1.0
    operator.entries.remove(operator.later)
    operator.deploy()
    assert _comes_true(world, 3 * ENDS_WITHIN, lambda: _has_ended(world) and _all_serve(world)), (
        f"a good release does not serve:\n{world.status()}"
    )
    world.run(15)  # all tasks write
    for node_id in sorted(set(world.containers().values())):
        _check_return(operator, node_id)
    _check_bad_release(operator)
    world.check()


def _check_return(operator: Operator, node_id: str) -> None:
    world = operator.world
    operator.power_cut(node_id)
    assert _comes_true(world, RETURNS_WITHIN, lambda: _all_serve(world)), (
        f"a service without data does not return after its host has died:\n{world.status()}"
    )
    operator.come_back(node_id)
    world.run(10)


def _check_bad_release(operator: Operator) -> None:
    world = operator.world
    service, fault = world.rng.choice(_services(world)), world.rng.choice(list(Fault))
    operator.release_bad_image(service, fault)
    spec = world.snapshot.services[service.id].spec
    attempts = ATTEMPTS if spec.update.failure_action == types.FAILURE_ACTION_CONTINUE else 1
    replicas = sum(each.spec.mode.replicated.replicas for each in _services(world))  # a release rolls them all back
    assert _comes_true(world, attempts * ENDS_WITHIN * replicas, lambda: _has_ended(world)), (
        f"a bad release of a service without data does not end:\n{world.status()}"
    )
    is_default = not spec.update.failure_action and not spec.docker_defaults
    is_noticed = fault is not Fault.HANGS  # nothing says that it must open a port
    if is_noticed and (is_default or spec.update.failure_action == types.FAILURE_ACTION_ROLLBACK):
        assert _comes_true(world, RETURNS_WITHIN, lambda: _all_serve(world)), (
            f"a bad release of a service without data is not rolled back:\n{world.status()}"
        )


def _services(world: StorageWorld) -> list[types.Service]:
    return sorted((each for each in world.snapshot.services if not each.removing), key=lambda each: each.id)


def _all_serve(world: StorageWorld) -> bool:
    """Whether all replicas really run, with a good image."""
    good = [box for box in world.running() if box.is_serving and not fault_of(box.spec)]
    serving = {box.slot for box in good if box.task.desired_state == types.TASK_STATE_RUNNING}
    return len(serving) == sum(each.spec.mode.replicated.replicas for each in _services(world))


def _has_ended(world: StorageWorld) -> bool:
    is_updating = any(each.update_status.state in _BUSY_SERVICE for each in _services(world))
    return not is_updating and not any(each.state in _BUSY_RELEASE for each in world.snapshot.releases)


def _comes_true(world: StorageWorld, seconds: float, condition: Callable[[], bool]) -> bool:
    end = world.now + seconds
    while world.now < end:
        world.run(2)
        if condition():
            return True
    return False
