"""`./dev package`: builds packages and prints their paths."""

from __future__ import annotations

import argparse
import platform
import sys
from pathlib import Path

from swarm.errors import SwarmError

from orchestrator.servers.package.building import build
from orchestrator.servers.package.target import DEBIAN_PYTHONS, MACHINES, Target


def main() -> None:
    parser = argparse.ArgumentParser(prog="./dev package", description="Builds the Debian packages of this checkout.")
    parser.add_argument("--debian", choices=DEBIAN_PYTHONS, action="append", help="release; may be repeated (all)")
    parser.add_argument("--arch", choices=MACHINES, action="append", help="processor; may be repeated (this machine's)")
    parser.add_argument("--output", type=Path, default=Path("dist"), metavar="DIR", help="directory (%(default)s)")
    chosen = parser.parse_args()
    own = {machine: name for name, machine in MACHINES.items()}.get(platform.machine(), platform.machine())
    try:
        for release in chosen.debian or DEBIAN_PYTHONS:
            for architecture in chosen.arch or [own]:
                path = build(Target(DEBIAN_PYTHONS[release], architecture), chosen.output)
                sys.stdout.write(f"Debian {release}: {path}\n")
    except (SwarmError, OSError) as error:
        sys.exit(f"Error: {error}")


if __name__ == "__main__":
    main()
