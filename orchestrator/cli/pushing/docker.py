"""Gets images from the user's Docker.

It runs the `docker` command, which knows DOCKER_HOST, contexts, TLS and `ssh://`, and agrees on a version with its daemon.
"""

import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from typing import IO

from swarm.basics.errors import DeadlineExceeded, FailedPrecondition, NotFound

from orchestrator.cli.images.transfers import TRANSFER_TIMEOUT

INSPECT_TIMEOUT = 60.0  # seconds
_MISSING = ("no such image", "image not known")  # Docker's words, and podman's


def image_id(name: str) -> str:
    """The id of an image in the local Docker.

    Raises NotFound if Docker lacks the image, and FailedPrecondition if there is no Docker."""
    return _run(["image", "inspect", "--format", "{{.Id}}", name], subprocess.PIPE, INSPECT_TIMEOUT).decode().strip()


@contextmanager
def saved(name: str) -> Iterator[IO[bytes]]:
    """The image's archive, in a file that goes away also if this process is killed. `name` must have a tag."""
    with tempfile.TemporaryFile() as file:
        _run(["image", "save", name], file, TRANSFER_TIMEOUT)
        file.seek(0)
        yield file


def _run(words: list[str], stdout: IO[bytes] | int, timeout: float) -> bytes:
    command = f"`docker {' '.join(words[:2])}`"
    try:
        done = subprocess.run(["docker", *words], stdout=stdout, stderr=subprocess.PIPE, timeout=timeout, check=False)
    except OSError as error:
        raise FailedPrecondition("the command `docker` is not installed") from error
    except subprocess.TimeoutExpired as error:
        raise DeadlineExceeded(f"{command} did not finish in {timeout:g} s") from error
    if not done.returncode:
        return done.stdout or b""
    complaint = " ".join(done.stderr.decode(errors="replace").split()).rstrip(".?")
    if any(phrase in complaint.lower() for phrase in _MISSING):
        raise NotFound(f"Docker has no image {words[-1]}")
    raise FailedPrecondition(f"{command} failed: {complaint or f'exit code {done.returncode}'}")
