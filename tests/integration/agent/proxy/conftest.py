from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.https.balancer import Balancer
from tests.support.https.proxy_node import Node, balancer_before, running_application, running_node


@pytest.fixture
def node(tmp_path: Path) -> Iterator[Node]:
    """The path of its directory is longer than that of a socket may be, and has a space."""
    with running_node(tmp_path / f"run {'x' * 100}" / "proxy") as made:
        yield made


@pytest.fixture
def balancer(node: Node, tmp_path: Path) -> Iterator[Balancer]:
    with balancer_before(node, tmp_path) as made:
        yield made


@pytest.fixture(scope="package")
def one() -> Iterator[int]:
    """The port of an application that answers with the version "one"."""
    with running_application("one") as port:
        yield port


@pytest.fixture(scope="package")
def two() -> Iterator[int]:
    with running_application("two") as port:
        yield port
