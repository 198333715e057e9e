"""A real Prometheus for the monitoring stack, because tests cannot reach Docker Hub."""

from __future__ import annotations

import json
import re
import subprocess
import tarfile
from collections.abc import Callable
from pathlib import Path
from urllib.parse import quote

PROGRAM = "/usr/bin/prometheus"
NOBODY = 65534
# For `image import`. As in prom/prometheus, the user is not root, and owns only /prometheus.
IMPORT_FLAGS = ("--quiet", "--change", f'ENTRYPOINT ["{PROGRAM}"]', "--change", f"USER {NOBODY}")


def image_archive(directory: Path) -> Path:
    """The files of an image with Debian's Prometheus, without its web pages."""
    libraries = re.findall(r"/\S+", subprocess.check_output(["ldd", PROGRAM], text=True))
    data = tarfile.TarInfo("prometheus")
    data.type, data.mode, data.uid = tarfile.DIRTYPE, 0o755, NOBODY
    with tarfile.open(directory / "prometheus.tar", "w", dereference=True) as archive:
        archive.addfile(data)
        for path in (PROGRAM, *libraries):
            archive.add(path)
    return directory / "prometheus.tar"


def hurried(settings: str) -> str:
    """Prometheus then scrapes often, and alerts fire soon."""
    return re.sub(r"(interval|for): \d+[smh]", r"\1: 3s", settings)


class Prometheus:
    """`get` returns the page at a path."""

    def __init__(self, get: Callable[[str], str]) -> None:
        self._get = get

    def ask(self, query: str) -> list[dict[str, str]]:
        """The labels of the results."""
        page = self._get(f"/api/v1/query?query={quote(query)}")
        assert page.startswith("{"), page
        return [each["metric"] for each in json.loads(page)["data"]["result"]]

    def up(self) -> set[str]:
        """Each as `JOB INSTANCE`."""
        return {f"{each['job']} {each['instance']}" for each in self.ask("up == 1")}

    def problems(self) -> set[tuple[str, str]]:
        """What the firing alerts are about, each with its finding."""
        alerts = self.ask('ALERTS{alertname="SwarmProblem", alertstate="firing"}')
        return {(each["name"], each["finding"]) for each in alerts}
