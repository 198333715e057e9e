"""What keeps a host from working well."""

from __future__ import annotations

import pytest

from agent.node.checks import old_kernel


@pytest.mark.parametrize(("release", "count"), [("5.10.0-28-amd64", 1), ("5.16.0", 0), ("6.1.0-18-cloud-amd64", 0)])
def test_an_old_kernel_is_reported(release: str, count: int) -> None:
    assert len(list(old_kernel(release))) == count
