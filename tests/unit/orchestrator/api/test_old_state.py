"""The API of a leader that has loaded the state of an old swarm, and has not migrated it yet."""

from pathlib import Path

import pytest
from swarm.v1 import control_pb2 as control

from orchestrator.core.store import Update, copy_of
from orchestrator.manager.migration.steps import Migration
from tests.support.managers.api import ServedApi, web


def test_a_write_waits_for_the_migration(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The client reads the feature level first, and would refuse the swarm as too old."""
    with ServedApi(tmp_path / "api") as served:
        api = served.api
        old = copy_of(api.snapshot.cluster)
        old.feature_level = 9
        served.commit([Update(old)])
        read_barrier, reads = api.log.read_barrier, []

        async def migrate_before_the_second_read(*, timeout: float) -> int:
            if reads:
                await Migration(api.store, api.transactions, api.clock, api.ids).run()
            reads.append(await read_barrier(timeout=timeout))
            return reads[-1]

        monkeypatch.setattr(api.log, "read_barrier", migrate_before_the_second_read)
        assert served.call("CreateService", control.CreateServiceRequest(spec=web())).service.spec.name == "web"
