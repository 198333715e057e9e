"""`./dev monitoring`: enables monitoring in the quickstart's lab. It uses this host's Prometheus, and pulls nothing."""

import asyncio
import shutil
import sys
import tarfile
import tempfile
from pathlib import Path

import typer
from swarm.basics.errors import FailedPrecondition, SwarmError

from orchestrator.client import labs
from orchestrator.lab import lab
from orchestrator.lab.layout import load
from orchestrator.lab.quickstart import SWARMCTL, libraries_of, say, select_lab, show, steps, swarmctl

PROGRAM = "/usr/bin/prometheus"  # in the image
NOBODY = 65534
# For `image import`. As in prom/prometheus, the user is not root, and owns only /prometheus.
IMPORT_FLAGS = ("--quiet", "--change", f'ENTRYPOINT ["{PROGRAM}"]', "--change", f"USER {NOBODY}")


def image_archive(directory: Path, name: str = "prometheus") -> Path:
    """The files of an image with Debian's Prometheus, without its web pages. Raises FailedPrecondition."""
    if (program := shutil.which(name)) is None:
        raise FailedPrecondition(f"{name} is not in PATH; install the package prometheus")
    data = tarfile.TarInfo("prometheus")
    data.type, data.mode, data.uid = tarfile.DIRTYPE, 0o755, NOBODY
    with tarfile.open(directory / "prometheus.tar", "w", dereference=True) as archive:
        archive.addfile(data)
        archive.add(program, PROGRAM)
        for path in libraries_of(program):
            archive.add(path)
    return directory / "prometheus.tar"


async def main() -> None:
    lab.require_root()
    name = labs.chosen()
    if load(name) is None:
        raise FailedPrecondition(f"there is no lab {name!r} yet; run `{labs.dev_command('quickstart', name)}` first")
    select_lab(name)
    say("Making the image `prometheus` from Debian's package")
    with tempfile.TemporaryDirectory(prefix="swarm-monitoring-") as directory:
        await swarmctl("image", "import", *IMPORT_FLAGS, str(image_archive(Path(directory))), "prometheus")
    say("Running `swarmctl monitoring enable --image prometheus`")
    await swarmctl("monitoring", "enable", "--image", "prometheus")
    program = "swarmctl" if shutil.which("swarmctl") else SWARMCTL
    show(f"\nRun `{program} dashboard`, and choose Dashboards. The first points appear within two minutes.")


if __name__ == "__main__":
    try:
        with steps:
            asyncio.run(main())
    except SwarmError as error:
        typer.echo(f"Error: {error}", err=True)
        sys.exit(error.exit_code)
    except KeyboardInterrupt:
        sys.exit(130)
