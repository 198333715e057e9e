from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.integration.agent.proxy.support import Node, reserved_port, running_application


@pytest.fixture
def node(tmp_path: Path) -> Iterator[Node]:
    """The path of its directory is longer than that of a socket may be, and has a space."""
    with reserved_port() as http, reserved_port() as https, reserved_port() as closed:
        made = Node(tmp_path / f"run {'x' * 100}" / "proxy", (http, https), closed)
        yield made
        made.close()


@pytest.fixture(scope="package")
def one() -> Iterator[int]:
    """The port of an application that answers with the version "one"."""
    with running_application("one") as port:
        yield port


@pytest.fixture(scope="package")
def two() -> Iterator[int]:
    with running_application("two") as port:
        yield port
