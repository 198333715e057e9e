"""The fixture `https`: the shared lab, with ways to deploy the test application and to reach it through a proxy."""

from __future__ import annotations

import pytest

from tests.support.https.lab import HttpsLab
from tests.support.lab import TestLab


@pytest.fixture
def https(lab: TestLab) -> HttpsLab:
    return HttpsLab(lab)
