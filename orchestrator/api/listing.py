"""Filters lists and splits them into pages.

If several filters have the same key, one of them must match. Filters with different keys must all match. Lists are sorted by
name and id. The token of a page names its last object, so changes between two pages neither repeat nor skip other objects.
"""

import base64
from collections.abc import Callable, Iterable, Mapping, Sequence

from google.protobuf.message import Message
from swarm.basics.errors import InvalidArgument
from swarm.v1 import control_pb2

MAX_PAGE = 1000
MAX_PAGE_BYTES = 3 << 20  # messages stay under 4 MiB

type Predicate[T: Message] = Callable[[T, str], bool]  # takes the object and the filter's value


def matching[T: Message](
    objects: Iterable[T], filters: Sequence[control_pb2.Filter], predicates: Mapping[str, Predicate[T]]
) -> list[T]:
    """The objects that match `filters`. Raises InvalidArgument if a filter's key is not in `predicates`."""
    return list(filter(matcher(filters, predicates), objects))


def matcher[T: Message](
    filters: Sequence[control_pb2.Filter], predicates: Mapping[str, Predicate[T]]
) -> Callable[[T], bool]:
    """The test of `matching`."""
    wanted: dict[str, list[str]] = {}
    for entry in filters:
        if entry.key not in predicates:
            raise InvalidArgument(f"filter {entry.key!r} is not known here; known are {', '.join(sorted(predicates))}")
        wanted.setdefault(entry.key, []).append(entry.value)
    if len(filters) == 1:  # the usual case needs no generators
        predicate, value = predicates[filters[0].key], filters[0].value
        return lambda obj: predicate(obj, value)
    return lambda obj: all(any(predicates[key](obj, value) for value in values) for key, values in wanted.items())


def page[T: Message](
    objects: Iterable[T],
    key: Callable[[T], tuple[str, str]],
    page_size: int,
    page_token: str,
    default: float = MAX_PAGE,
) -> tuple[list[T], str]:
    """One page, sorted by `key` (name and id), and the token of the next page. The token is empty after the last page.

    `default` replaces a `page_size` of 0."""
    return ordered_page(
        lambda after: sorted((obj for obj in objects if key(obj) > after), key=key), key, page_size, page_token, default
    )


def ordered_page[T: Message](
    following: Callable[[tuple[str, str]], Iterable[T]],
    key: Callable[[T], tuple[str, str]],
    page_size: int,
    page_token: str,
    default: float = MAX_PAGE,
) -> tuple[list[T], str]:
    """Like `page`, for long lists. `following` yields the objects after a key, in order."""
    if page_size > MAX_PAGE:
        raise InvalidArgument(f"page_size: at most {MAX_PAGE} objects come in one page")
    taken: list[T] = []
    size = 0
    for obj in following(_decode(page_token) if page_token else ("", "")):
        size += obj.ByteSize()
        if taken and (len(taken) == (page_size or default) or size > MAX_PAGE_BYTES):
            return taken, _encode(key(taken[-1]))
        taken.append(obj)
    return taken, ""


def fitting[T: Message](objects: Iterable[T], most: int) -> list[T]:
    """The first `most` of `objects`, or fewer if they do not fit into one message."""
    taken: list[T] = []
    size = 0
    for obj in objects:
        size += obj.ByteSize()
        if len(taken) == most or size > MAX_PAGE_BYTES:
            break
        taken.append(obj)
    return taken


def _encode(key: tuple[str, str]) -> str:
    return base64.urlsafe_b64encode("\0".join(key).encode()).decode()


def _decode(token: str) -> tuple[str, str]:
    try:
        name, id_ = base64.urlsafe_b64decode(token.encode()).decode().split("\0")
    except ValueError as error:
        raise InvalidArgument("page_token: this token was not handed out by a list") from error
    return name, id_
