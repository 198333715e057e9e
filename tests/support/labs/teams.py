"""A member of a team, who is logged in to a lab."""

import os
import shlex
from dataclasses import dataclass
from pathlib import Path

from tests.support import commands
from tests.support.lab import TestLab


@dataclass
class Member:
    home: Path

    def run(self, line: str, *, fails: bool = False) -> str:
        environment = {name: value for name, value in os.environ.items() if not name.startswith("SWARM_")}
        environment |= {
            "XDG_CONFIG_HOME": str(self.home),
            "DOCKER_CONFIG": str(self.home),
            "NO_COLOR": "1",
            "COLUMNS": "250",
        }
        done = commands.swarmctl(shlex.split(line), environment, "", 300)
        assert bool(done.returncode) == fails, done
        return done.stdout + done.stderr


def member_of(lab: TestLab, team: str, directory: Path) -> Member:
    lab.swarmctl("team", "create", team, "--domain", f"{team}.test")
    member = Member(directory / team)
    member.run(f"user login {lab.swarmctl('user', 'invite', '-q', f'of-{team}', '--team', team).split()[-1]}")
    return member
