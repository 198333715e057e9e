"""What takes several calls: lists with pages, and changes that conflict with those of other clients."""

import threading
from collections.abc import Callable, Iterable, Iterator, Sequence
from queue import SimpleQueue
from typing import TYPE_CHECKING, Any

from swarm.basics.errors import Conflict, SwarmError
from swarm.concurrency.retry import Backoff, retry_blocking
from swarm.v1.control_pb2 import Filter, ListRequest, ListTasksRequest, ListTasksResponse

if TYPE_CHECKING:
    import grpc
    from swarm.v1.control_pb2_grpc import ControlStub

    from orchestrator.client.caller import Caller


ALL_NODES_TIMEOUT = 60.0  # seconds for a call that makes the manager ask all nodes; 3,000 take about ten
PAGE_SIZE = 1000
CONFLICTS = Backoff(first=0.01, attempts=5)  # for an object that others change at the same time
MAX_PAGES = 10_000  # protects against a server whose list never ends


def pages[T](fetch: Callable[[str], T]) -> Iterator[T]:
    """Yields all pages of a list. `fetch` takes a page token and returns a response with `next_page_token`."""
    token = ""
    for _ in range(MAX_PAGES):
        response: Any = fetch(token)
        yield response
        token = response.next_page_token
        if not token:
            return


def read_ahead[T](remaining: Iterator[T]) -> Iterator[T]:
    """Yields the pages, and a thread fetches the later ones while the caller works. The caller must make no calls meanwhile."""
    arrived: SimpleQueue[T | Exception | None] = SimpleQueue()

    def fetch_all() -> None:
        try:
            for page in remaining:
                arrived.put(page)
            arrived.put(None)
        except Exception as error:  # noqa: BLE001 – raised again below
            arrived.put(error)

    page: T | Exception | None = next(remaining)
    threading.Thread(target=fetch_all, daemon=True).start()
    while page is not None:
        if isinstance(page, Exception):
            raise page
        yield page
        page = arrived.get()


def listed[T](
    managers: Caller[ControlStub],
    method: Callable[[ControlStub], grpc.UnaryUnaryMultiCallable[ListRequest, T]],
    filters: Iterable[Filter] = (),
    *,
    kind: str = "",
    first: T | None = None,
    **call: Any,
) -> Iterator[T]:
    """Yields the pages of one of the managers' lists. `kind` is for `ListObjects`; `call` is passed to `Caller.call`.

    `first` is the first page, if the caller has it already."""

    def fetch(token: str) -> T:
        if first is not None and not token:
            return first
        request = ListRequest(filters=filters, page_size=PAGE_SIZE, page_token=token, kind=kind)
        return managers.call(method, request, **call)

    return pages(fetch)


def task_pages(
    managers: Caller[ControlStub], filters: Sequence[Filter], *, with_exited: bool = False
) -> Iterator[ListTasksResponse]:
    """Yields the pages of the matching tasks."""

    def fetch(token: str) -> ListTasksResponse:
        request = ListTasksRequest(filters=filters, with_exited=with_exited, page_size=PAGE_SIZE, page_token=token)
        return managers.call(lambda stub: stub.ListTasks, request)

    return pages(fetch)


def retry_conflicts[T](attempt: Callable[[], T], *also: type[SwarmError]) -> T:
    """Calls `attempt`, which reads, changes and writes an object. Repeats it if another client wrote the object
    meanwhile. `also`: other errors that mean this."""
    return retry_blocking(attempt, backoff=CONFLICTS, on=(Conflict, *also))
