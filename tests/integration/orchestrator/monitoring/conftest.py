"""The versions of Prometheus that these tests run."""

from pathlib import Path

import pytest

from orchestrator.lab.monitoring import PROGRAM
from tests.support.programs import program


@pytest.fixture(scope="module", params=["system", pytest.param("prometheus3", marks=pytest.mark.slow)])
def programs(request: pytest.FixtureRequest) -> Path:
    """The directory with `prometheus` and `promtool`: of Debian 12 with version 2.42, and of sid with version 3."""
    return Path(PROGRAM if request.param == "system" else program("prometheus", request.param)).parent
