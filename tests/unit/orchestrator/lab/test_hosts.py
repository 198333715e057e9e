import errno
from pathlib import Path

import pytest
from swarm.basics.errors import InternalError

from orchestrator.lab import hosts, layout, wiring
from tests.support.cgroups import refuse


def test_a_host_whose_cgroup_cannot_be_read_does_not_count_as_off(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    [host] = layout.plan("t-nowhere", 1, 0, [], None).hosts
    monkeypatch.setattr(wiring, "cgroups_of", lambda _: [tmp_path])
    assert not hosts.processes(host).all
    refuse(monkeypatch, errno.EACCES, tmp_path / "cgroup.procs")
    with pytest.raises(InternalError, match=f"the cgroups of {host.name} cannot be read"):
        hosts.processes(host)
