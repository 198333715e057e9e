"""Gives a lab the work of many months, and counts what its hosts then hold."""

import json
import os
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import asdict
from pathlib import Path
from tempfile import TemporaryDirectory

from swarm.v1.control_pb2 import ListRequest

from orchestrator.lab import hosts
from orchestrator.lab.layout import LabHost
from tests.support import inventory
from tests.support.lab import TestLab, isolate, temporary_lab
from tests.support.labs.projects import project
from tests.support.metrics import samples, scrape
from tests.support.waiting import eventually

STACKS = ("shop", "wiki", "blog", "chat", "mail")
PREVIEW_PERIOD = 4  # deployments for each preview
FORECAST_PERIOD = 7  # the other deployments are quiet, because their forecast would take a sixth of the time
DISK = 512 << 20  # bytes that are free at first
TIMEOUT = 300.0  # seconds for one command
_AT_ONCE = {"monitor": "100ms"}
_LISTS = ("image ls --swarm", "secret ls", "config ls", "network ls", "volume ls", "service ls", "node ps m1 w1")


class Team:
    """Each of its deployments has a new image with a new tag, a new secret and a new config."""

    def __init__(self, lab: TestLab, directory: Path) -> None:
        self.lab, self.deployments, self._directory = lab, 0, directory

    def work(self, deployments: int, *, with_previews: bool = True) -> None:
        """The stacks are deployed side by side."""
        numbers = range(self.deployments, self.deployments + deployments)
        self.deployments = numbers.stop

        def work_on(stack: str) -> None:
            for number in numbers:
                if STACKS[number % len(STACKS)] == stack:
                    self._deploy(stack, f"v{number}", *(["--quiet"] if number % FORECAST_PERIOD else []), stack)
                    if with_previews and number % PREVIEW_PERIOD == 0:
                        self._deploy(stack, f"pr{number}", f"--data-from={stack}", "--expires=1h", f"pr{number}")
                        self.lab.swarmctl("stack", "rm", f"pr{number}", timeout=TIMEOUT)

        with ThreadPoolExecutor(len(STACKS)) as pool:
            list(pool.map(work_on, STACKS))

    def wait_for_removals(self) -> None:
        """An image stays for a minute after it has lost its name. So the faster the team works, the more of them there are."""

        def unnamed() -> list[str]:
            listed = self.lab.ask(lambda stub: stub.ListPublishedImages(ListRequest(), timeout=TIMEOUT))
            assert listed.images and not listed.next_page_token
            return [each.image.id for each in listed.images if not (each.image.names or each.image.used)]

        eventually(lambda: not unnamed(), timeout=TIMEOUT, period=2)

    def _deploy(self, stack: str, version: str, *words: str) -> None:
        (directory := self._directory / stack).mkdir(exist_ok=True)
        project(directory, version)
        web = {
            "build": ".",
            "image": f"{stack}:{version}",
            "command": ["/bin/busybox", "sh", "-c", "echo started; exec /bin/busybox httpd -f -h /www"],
            "volumes": ["pages:/pages"],
            "secrets": ["key"],
            "configs": ["settings"],
            "deploy": {"placement": {"constraints": ["node.hostname==w1"]}, "update_config": _AT_ONCE},
        }
        objects = {"secrets": {"key": {"file": "version"}}, "configs": {"settings": {"file": "version"}}}
        (file := directory / "compose.yaml").write_text(
            json.dumps({"services": {"web": web}, "volumes": {"pages": None}, **objects})
        )
        self.lab.swarmctl("stack", "deploy", "-c", str(file), *words, timeout=TIMEOUT)


@contextmanager
def team_on_small_disks() -> Iterator[Team]:
    """On a manager and a worker."""
    with ExitStack() as stack:
        lab = stack.enter_context(temporary_lab(1, 1, with_registry=False))
        for name in ("m1", "w1"):
            stack.enter_context(lab.small_disk(name, DISK))
        isolate(lab, "m1", "w1")
        yield Team(lab, Path(stack.enter_context(TemporaryDirectory(prefix="swarm-test-"))))


def census(lab: TestLab) -> dict[str, int]:
    """All that could accumulate. It names no directory and no metric, so it also finds those of later versions."""
    found = {kind: len(lines) for kind, lines in asdict(inventory.take(lab.name)).items()}
    found |= {f"lines of {each}": len(lab.swarmctl(*each.split()).splitlines()) for each in _LISTS}
    for host in lab.layout.hosts:
        found |= {f"{host.name}: {name}": count for name, count in (_on_disk(host) | _in_daemons(host)).items()}
    return found


def growth(earlier: Sequence[Mapping[str, int]], later: Sequence[Mapping[str, int]]) -> dict[str, tuple[int, int]]:
    """The counts that are higher in all later censuses than in any earlier one, by more than a tenth and a few."""
    pairs = {
        name: (max(each.get(name, 0) for each in earlier), min(each.get(name, 0) for each in later))
        for name in later[-1]
    }
    return {name: (old, new) for name, (old, new) in pairs.items() if new > 1.1 * old + (256 if "KiB" in name else 10)}


def _on_disk(host: LabHost) -> dict[str, int]:
    """For each entry of the state directory. The mounted file systems of containers do not count."""
    files, sizes = Counter[str](), Counter[str]()
    for directory, below, names in os.walk(host.state_directory):
        below[:] = [each for each in below if not os.path.ismount(Path(directory, each))]
        for path in (Path(directory, name) for name in (*below, *names)):
            place = path.relative_to(host.state_directory).parts[0]
            with suppress(FileNotFoundError):
                sizes[f"KiB in {place}"] += path.lstat().st_blocks // 2
                files[f"files in {place}"] += 1
    return {**files, **sizes}


def _in_daemons(host: LabHost) -> dict[str, int]:
    found, running = {}, hosts.processes(host)
    for name, pid, port in (("swarmd", running.daemon, 9324), ("the manager", running.manager, 9323)):
        if pid is not None:
            status = dict(line.split(":", 1) for line in Path(f"/proc/{pid}/status").read_text().splitlines())
            found |= {
                f"resident KiB of {name}": int(status["VmRSS"].split()[0]),
                f"threads of {name}": int(status["Threads"]),
                f"descriptors of {name}": len(list(Path(f"/proc/{pid}/fd").iterdir())),
                f"metric series of {name}": len(samples(scrape(host, port))),
            }
    return found
