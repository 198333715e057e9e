"""Builds beside Docker 26 with BuildKit: the same projects, built by each subject in turn."""

import itertools
import random
import shutil
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.bench.ours import Ours
from tests.support import docker26

Build = Callable[..., object]  # takes the arguments of `docker build`

MANY_FILES = 20_000
BASE = 'FROM scratch\nCOPY busybox /bin/\nRUN ["/bin/busybox", "--install", "/bin"]\n'
# Two stages and 13 instructions, shaped like the Dockerfile of a small web application.
APPLICATION = """\
FROM base AS build
WORKDIR /app
COPY requirements.txt .
RUN mkdir vendor && while read name; do seq 5000 > vendor/$name; done < requirements.txt
COPY src src
RUN cat src/* | sha256sum > bundle
FROM base
ENV MODE=production
WORKDIR /app
COPY --from=build /app .
RUN echo app:x:1000:1000::/app:/bin/sh >> /etc/passwd
COPY settings.ini .
CMD ["httpd", "-f"]
"""


@contextmanager
def subjects(ours: Ours, *, vs_docker: bool) -> Iterator[dict[str, Build]]:
    """Our builder behind `swarmctl` and behind `docker buildx`, and Docker's."""
    with tempfile.TemporaryDirectory(prefix="swarm-bench-") as directory:
        buildx = docker26.Client(f"unix://{ours.lab.layout.managers[0].docker_socket}", Path(directory))
        found: dict[str, Build] = {
            "swarmctl": lambda *words: ours.lab.swarmctl("image", "build", "--no-push", *map(str, words), timeout=600),
            "ours, buildx": lambda *words: buildx("build", *words),
        }
        if not vs_docker:
            yield found
            return
        with docker26.daemon() as docker:
            yield {**found, "docker": lambda *words: docker("build", *words)}


def rounds(builders: dict[str, Build], runs: int) -> Iterator[tuple[str, str, float]]:
    """Yields (figure, subject, seconds)."""
    with tempfile.TemporaryDirectory(prefix="swarm-bench-") as directory:
        base = Path(directory, "base")
        _write(base, {"Dockerfile": BASE})
        shutil.copy("/bin/busybox", base)
        for build in builders.values():
            build("-t", "base", base)
        for number, (_, (name, build)) in enumerate(itertools.product(range(runs), builders.items())):
            project = Path(directory, str(number))
            for figure, seconds in _figures(build, project, random.Random(number)):
                yield figure, name, seconds
            shutil.rmtree(project)


def _figures(build: Build, project: Path, chance: random.Random) -> Iterator[tuple[str, float]]:
    """Each round has new directories and contents, so it gains nothing from an earlier one."""

    def text(size: int = 500) -> str:
        return chance.randbytes(size).hex()

    def timed(context: Path, *options: str) -> float:
        time.sleep(0.5)  # a daemon may still clean up after the last build
        start = time.monotonic()
        build("-t", "built", *options, context)
        return time.monotonic() - start

    small, large = project / "small", project / "large"
    requirements = "".join(f"{text(8)}\n" for _ in range(20))
    _write(small, {"Dockerfile": APPLICATION, "requirements.txt": requirements, "settings.ini": text()})
    _write(small, {f"src/{number}.py": text() for number in range(100)})
    yield "cold build", timed(small, "--no-cache")
    yield "rebuild, no change", timed(small)
    _write(small, {"settings.ini": text()})
    yield "rebuild, last file changed", timed(small)
    _write(small, {"src/7.py": text()})
    yield "rebuild, a source file changed", timed(small)
    _write(large, {"Dockerfile": "FROM base\nCOPY . /app\n"})
    _write(large, {f"{number // 100}/{number}.js": text() for number in range(MANY_FILES)})
    yield f"{MANY_FILES:,} files, cold", timed(large)
    yield f"{MANY_FILES:,} files, no change", timed(large)


def _write(directory: Path, files: dict[str, str]) -> None:
    for name, content in files.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text(content)
