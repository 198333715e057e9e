"""`./dev package`: builds packages and prints their paths."""

import argparse
import platform
import sys
from pathlib import Path

from swarm.basics.errors import SwarmError

from orchestrator.servers.package.building import build
from orchestrator.servers.package.target import MACHINES, PackageTarget
from orchestrator.servers.systems import SUPPORTED


def main() -> None:
    parser = argparse.ArgumentParser(
        prog="./dev package", description="Builds the packages of this checkout, by default for all systems."
    )
    systems = {tuple(system.ids[0].split()): system for system in SUPPORTED}
    for distribution in dict.fromkeys(name for name, _ in systems):
        releases = [release for name, release in systems if name == distribution]
        parser.add_argument(f"--{distribution}", choices=releases, action="append", help="release; may be repeated")
    parser.add_argument("--arch", choices=MACHINES, action="append", help="processor; may be repeated (this machine's)")
    parser.add_argument("--output", type=Path, default=Path("dist"), metavar="DIR", help="directory (%(default)s)")
    chosen = parser.parse_args()
    own = {machine: name for name, machine in MACHINES.items()}.get(platform.machine(), platform.machine())
    named = [system for (name, release), system in systems.items() if release in (getattr(chosen, name) or ())]
    try:
        for system in named or SUPPORTED:
            for architecture in chosen.arch or [own]:
                path = build(PackageTarget(system.python, architecture), chosen.output)
                sys.stdout.write(f"{system.name}: {path}\n")
    except (SwarmError, OSError) as error:
        sys.exit(f"Error: {error}")


if __name__ == "__main__":
    main()
