"""Long lists come in pages."""

import pytest
from swarm.basics.errors import Unavailable
from swarm.v1.control_pb2 import ListTasksResponse

from orchestrator.client.calls import pages, read_ahead


def test_pages_that_are_fetched_ahead_come_in_order() -> None:
    tokens = {"": "a", "a": "b", "b": ""}
    found = read_ahead(pages(lambda token: ListTasksResponse(next_page_token=tokens[token])))
    assert [page.next_page_token for page in found] == ["a", "b", ""]


def test_a_later_page_that_fails_is_an_error_and_no_short_list() -> None:
    def fetch(token: str) -> ListTasksResponse:
        if token:
            raise Unavailable("the leader was lost")
        return ListTasksResponse(next_page_token="a")

    with pytest.raises(Unavailable, match="the leader was lost"):
        list(read_ahead(pages(fetch)))
