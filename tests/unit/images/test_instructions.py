"""Build instructions on their way to buildah."""

from __future__ import annotations

import pytest
from swarm.errors import InvalidArgument

from agent.images.instructions import check_changes


def test_changes_of_a_commit_only_set_the_configuration() -> None:
    check_changes(['cmd ["sh"]', "ENV A=1 \\\n B=2", ""])
    for change in ("RUN true", "ENV A=1\nCOPY a b", "A=1"):
        with pytest.raises(InvalidArgument, match="is not a valid change command"):
            check_changes([change])
