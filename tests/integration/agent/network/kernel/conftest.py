"""Each test runs in an empty network namespace."""

import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from agent.network.kernel import namespaces


@pytest.fixture(autouse=True)
def namespace(tmp_path: Path) -> Iterator[None]:
    original = namespaces.current_namespace()
    namespaces.create(tmp_path / "net")
    try:
        yield
    finally:
        namespaces.enter(original)
        os.close(original)
        namespaces.delete(tmp_path / "net")
