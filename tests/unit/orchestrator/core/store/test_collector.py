"""The garbage collector does not scan the store, and still frees all cycles."""

import gc
import queue
import sys
import weakref
from concurrent.futures import ThreadPoolExecutor

import pytest
from swarm.v1.types_pb2 import Service, Task

from orchestrator.core.store import Create, Snapshot
from orchestrator.core.store.collector import exempt_store_from_gc, gc_paused_then_frozen


@pytest.fixture(autouse=True)
def as_before():
    thresholds, callbacks = gc.get_threshold(), list(gc.callbacks)
    yield
    gc.unfreeze()
    gc.set_threshold(*thresholds)
    gc.callbacks[:] = callbacks


def with_tasks(count: int) -> Snapshot:
    tasks = (Task(id=f"t{slot}", service_id="web", slot=slot + 1, node_id=f"n{slot % 50}") for slot in range(count))
    return Snapshot().with_changes(map(Create, tasks))


@pytest.mark.slow
def test_the_work_of_the_collector_does_not_grow_with_the_store() -> None:
    exempt_store_from_gc()
    snapshot = with_tasks(20_000)
    gc.collect()
    gc.collect()
    assert len(gc.get_objects()) < len(snapshot.tasks) / 10


@pytest.mark.slow
def test_the_work_of_the_collector_does_not_grow_with_services_or_their_changes() -> None:
    exempt_store_from_gc()
    changes = [Create(Service(id=f"s{number}", spec={"name": f"s{number}"})) for number in range(4_000)]
    snapshot = Snapshot().with_changes(changes)
    gc.collect()
    gc.collect()
    assert len(gc.get_objects()) < len(snapshot.services) / 4


@pytest.mark.slow
def test_a_cycle_that_lived_through_many_writes_is_freed_with_its_snapshot() -> None:
    class Call:
        pass

    exempt_store_from_gc()
    call = Call()
    call.itself, call.snapshot = call, with_tasks(5_000)
    gc.collect(0)
    alive = weakref.ref(call)
    del call
    gc.collect()
    assert alive() is None


def test_the_collector_pauses_and_resumes_also_after_an_error() -> None:
    with pytest.raises(ValueError), gc_paused_then_frozen():
        assert not gc.isenabled()
        raise ValueError
    assert gc.isenabled()


def test_what_a_restore_made_is_frozen_before_the_collector_resumes() -> None:
    with gc_paused_then_frozen():
        snapshot = with_tasks(1_000)
    assert len(gc.get_objects()) < len(snapshot.tasks) / 10


@pytest.mark.slow
def test_a_collection_does_not_disturb_a_thread_that_fills_a_tuple() -> None:
    """Python cannot grow a new tuple while other code refers to it, and raises SystemError."""
    portions, taken = queue.SimpleQueue(), queue.SimpleQueue()

    def items():
        for size in iter(portions.get, 0):
            yield from range(size)
            taken.put(size)

    def switch_threads(*_):
        """Before each line of the collection, the other thread makes the tuple much longer."""
        if not filling.done():
            portions.put(sum(sizes))
            if size := taken.get(timeout=60):
                sizes.append(size)
        return switch_threads if len(sizes) < 16 else None

    exempt_store_from_gc()
    sizes, tracing = [10], sys.gettrace()
    with ThreadPoolExecutor() as threads:
        filling = threads.submit(lambda: tuple(items()))
        filling.add_done_callback(lambda _: taken.put(0))
        switch_threads()
        sys.settrace(switch_threads)
        try:
            gc.collect(0)
        finally:
            sys.settrace(tracing)
            portions.put(0)
    assert len(filling.result()) == sum(sizes[1:]) > 100
