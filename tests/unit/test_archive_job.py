"""The archive's job of compose-examples/postgres-ha, with shell functions for `psql` and `sleep`."""

import subprocess

import pytest
import yaml

from tests.support.postgres_ha import EXAMPLE

DONE, ERROR, NO_CONNECTION = 0, 1, 2  # psql's exit codes


@pytest.mark.parametrize(
    "codes",
    [
        [DONE],
        [ERROR, ERROR],
        [ERROR, NO_CONNECTION, DONE],
        [NO_CONNECTION, ERROR, ERROR],
        [NO_CONNECTION, NO_CONNECTION, DONE],
        [NO_CONNECTION] * 4,
    ],
)
def test_it_waits_out_a_failover_but_reports_a_broken_archive(codes):
    *shell, script = yaml.safe_load((EXAMPLE / "compose.yaml").read_text())["services"]["postgres-archive"]["command"]
    stand_ins = "sleep() { :; }; psql() { read code; echo $code; return $code; }; "
    lines = "".join(f"{code}\n" for code in codes)
    done = subprocess.run(
        [*shell, stand_ins + script.replace("$$", "$")], input=lines, capture_output=True, text=True, check=False
    )
    assert done.stdout == lines
    assert (done.returncode == 0) == (codes[-1] == DONE)
