"""The requests on the page of a stack."""

import pytest
from swarm.v1.control_pb2 import GetStackResponse
from swarm.v1.stacks_pb2 import StackRequest

from orchestrator.console.pages.stack import stack_page
from orchestrator.console.reading import StackDetails
from orchestrator.console.rights import ADMIN, VIEWER, Rights
from tests.support.console.pages import NOW, words_in


@pytest.mark.parametrize("rights", [ADMIN, VIEWER])
def test_a_request_shows_its_stage_and_what_it_waits_for(rights: Rights) -> None:
    history, push = GetStackResponse(), StackRequest.TRIGGER_PUSH
    history.requests.add(number=2, trigger=push, stage=StackRequest.STAGE_WAITING, detail="no way <back>")
    history.requests.add(number=1, trigger=push, stage=StackRequest.STAGE_FAILED, detail="a build failed")
    page = stack_page(StackDetails(NOW, "shop", [], history, {}, rights), None)
    shown = words_in("".join(page.regions()["requests"].children.values()))
    for words in ("2 waiting", "no way &lt;back&gt;", "1 failed", "a build failed"):
        assert words in shown
    assert ("Approve" in shown) == (rights is ADMIN)
