"""`./dev package`: builds packages and prints their paths."""

import argparse
import platform
import sys
from pathlib import Path

from swarm.basics.errors import SwarmError

from orchestrator.servers.package.building import build
from orchestrator.servers.package.target import MACHINES, PackageTarget


def main() -> None:
    parser = argparse.ArgumentParser(
        prog="./dev package", description="Builds the package of this checkout. It fits all supported systems."
    )
    parser.add_argument("--arch", choices=MACHINES, action="append", help="processor; may be repeated (this machine's)")
    parser.add_argument("--output", type=Path, default=Path("dist"), metavar="DIR", help="directory (%(default)s)")
    chosen = parser.parse_args()
    own = {machine: name for name, machine in MACHINES.items()}.get(platform.machine(), platform.machine())
    try:
        for architecture in chosen.arch or [own]:
            sys.stdout.write(f"{build(PackageTarget(architecture), chosen.output)}\n")
    except (SwarmError, OSError) as error:
        sys.exit(f"Error: {error}")


if __name__ == "__main__":
    main()
