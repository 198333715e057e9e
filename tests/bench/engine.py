"""The engine of one host, through the same `docker` command for every subject."""

import subprocess
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import IO

from tests.bench.docker_swarm import DOCKER
from tests.bench.subject import TIMEOUT, Engine, Missed

IN_A_ROW, AT_ONCE = 10, 50
MEGABYTES = 500


def _docker(subject: Engine, *words: str, stdin: IO[bytes] | int = subprocess.DEVNULL) -> str:
    command = [DOCKER, "--host", subject.docker_host(), *words]
    try:
        done = subprocess.run(command, stdin=stdin, capture_output=True, text=True, timeout=TIMEOUT, check=False)
    except subprocess.TimeoutExpired as error:
        raise Missed(f"{subject.name}: {error}") from error
    if done.returncode != 0:
        raise Missed(f"{subject.name}: docker {' '.join(words)}: {done.stderr.strip()}")
    return done.stdout.strip()


def runs(subject: Engine) -> dict[str, float]:
    """`docker run --rm` of a command that does nothing."""

    def run(_: int) -> None:
        _docker(subject, "run", "--rm", subject.image, "/bin/sleep", "0")

    run(0)  # the image is there, and the API is awake
    start = time.monotonic()
    for number in range(IN_A_ROW):
        run(number)
    between = time.monotonic()
    with ThreadPoolExecutor(AT_ONCE) as pool:
        list(pool.map(run, range(AT_ONCE)))
    return {"run --rm": (between - start) / IN_A_ROW, f"run --rm, {AT_ONCE} at once": time.monotonic() - between}


def streams(subject: Engine) -> dict[str, float]:
    """A large file through standard input, and with `docker cp` into a container and back."""
    figures = {}

    def timed(figure: str, *words: str, stdin: IO[bytes] | int = subprocess.DEVNULL) -> str:
        start = time.monotonic()
        said = _docker(subject, *words, stdin=stdin)
        figures[f"{MEGABYTES} MB {figure}"] = time.monotonic() - start
        return said

    with tempfile.TemporaryDirectory(prefix="swarm-bench-") as directory:
        file = Path(directory) / "large"
        with file.open("wb") as stream:
            stream.writelines([b"0123456789" * 100_000] * MEGABYTES)
        with file.open("rb") as stream:
            reader = ("/bin/busybox", "dd", "of=/dev/null", "bs=65536")
            timed("through run -i", "run", "--rm", "-i", subject.image, *reader, stdin=stream)
        container = _docker(subject, "run", "-d", subject.image, "/bin/sleep", "1000")
        try:
            timed("cp into a container", "cp", str(file), f"{container}:/large")
            file.unlink()
            timed("cp out of a container", "cp", f"{container}:/large", str(file))
            if file.stat().st_size != MEGABYTES * 1_000_000:
                raise Missed(f"{subject.name}: the copy has {file.stat().st_size} bytes")
        finally:
            _docker(subject, "rm", "-f", container)
    return figures
