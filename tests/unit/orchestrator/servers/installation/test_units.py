"""Reading units, and adopting one that the operator wrote."""

import random
import shlex
from pathlib import Path

import pytest

from orchestrator.servers.installation import layout, units

OURS = layout.units()["swarmd.service"]
# As the manual of earlier releases had it.
WRITTEN = """[Unit]
Description=Node daemon of a swarm
After=network-online.target
Wants=network-online.target
# ExecStart=/old/bin/swarmd
StartLimitIntervalSec=0

[Service]
ExecStart=/opt/swarmctl/bin/swarmd{}
Restart=always
RestartSec=1
KillMode=process
OOMPolicy=continue
Delegate=yes
TasksMax=infinity
LimitNOFILE=1048576

[Install]
WantedBy=multi-user.target
"""


def options_after_adoption(unit: str) -> list[str]:
    adoption = units.adopt(unit, OURS)
    return units.swarmd_options(OURS + adoption.drop_in, units.defaults(adoption.options))


@pytest.mark.parametrize("unit", [WRITTEN, "\ufeff" + WRITTEN.replace("\n", "\r\n")])
def test_plain_options_move_to_the_defaults(unit: str) -> None:
    unit = unit.format(" --labels a=b \\\n# a comment\n   --state-dir /srv/swarm")
    assert units.started_directory(unit) == Path("/opt/swarmctl")
    assert units.adopt(unit, OURS) == units.Adoption("--labels a=b --state-dir /srv/swarm", "")


def test_other_settings_and_options_with_specifiers_stay_in_a_drop_in() -> None:
    assert units.adopt(WRITTEN.format(" --hostname %H\nMemoryMax=1G"), OURS) == units.Adoption(
        "",
        "[Service]\nExecStart=\nExecStart=/usr/lib/swarmctl/current/bin/swarmd --hostname %H $SWARMD_OPTIONS\n"
        "[Service]\nMemoryMax=1G\n",
    )


def test_a_drop_in_with_its_own_command_starts_the_current_version() -> None:
    drop_in = "[Service]\nExecStart=\nExecStart=/usr/bin/nice {}/bin/swarmd --labels a=b\n"
    assert units.starting_current(drop_in.format("/opt/swarmctl")) == drop_in.format(layout.CURRENT)


def test_swarmd_waits_for_nvidias_file_without_an_ordering_cycle() -> None:
    given = {(name, word) for _, name, value in units.settings(OURS) for word in value.split()}
    assert {("After", "nvidia-cdi-refresh.service"), ("DefaultDependencies", "no")} <= given
    assert {("After", "basic.target"), ("Conflicts", "shutdown.target"), ("Before", "shutdown.target")} <= given


def test_variables_are_filled_in() -> None:
    unit = WRITTEN.format(' --state-dir ${DISK}/swarm $MORE\nEnvironment=DISK=/srv "MORE=--run-dir /run/swarm2"')
    assert options_after_adoption(unit) == ["--state-dir", "/srv/swarm", "--run-dir", "/run/swarm2"]


@pytest.mark.parametrize("seed", range(20))
def test_adoption_keeps_any_options(seed: int) -> None:
    rng = random.Random(seed)
    words = ["".join(rng.choices("ab-=/,é# ", k=rng.randint(1, 6))) + "x" for _ in range(rng.randint(0, 4))]
    assert options_after_adoption(WRITTEN.format(f" {shlex.join(words)}")) == words
