"""The fixture `https`: the shared lab, with ways to deploy the test application and to reach it through a proxy."""

import asyncio
from collections.abc import Iterator

import pytest

from orchestrator.lab import forwarder
from tests.support.https.lab import HttpsLab
from tests.support.lab import TestLab


@pytest.fixture
def https(lab: TestLab) -> HttpsLab:
    return HttpsLab(lab)


@pytest.fixture
def forwarded_port(lab: TestLab) -> Iterator[int]:
    """The port of 127.0.0.1 that leads to the proxies, as after the quickstart."""
    yield asyncio.run(forwarder.start(lab.layout))
    forwarder.stop(lab.layout.run_directory)
