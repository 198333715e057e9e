"""Builds and deploys small projects in a lab: a Dockerfile with a version, or Kubernetes manifests."""

import shutil
import subprocess
from pathlib import Path

from orchestrator.lab.quickstart import BUSYBOX
from tests.support.lab import TestLab

DOCKERFILE = """FROM scratch
COPY busybox /bin/busybox
COPY version /www/version
STOPSIGNAL SIGKILL
CMD ["/bin/busybox", "httpd", "-f", "-h", "/www"]
"""


def project(directory: Path, version: str) -> Path:
    shutil.copy(BUSYBOX, directory / "busybox")
    (directory / "Dockerfile").write_text(DOCKERFILE)
    (directory / "version").write_text(version)
    return directory


def stack(lab: TestLab, command: str, manifests: str) -> subprocess.CompletedProcess[str]:
    done = lab.run("stack", command, "-c", "-", "kube", stdin=manifests, timeout=300)
    assert done.returncode == 0, done.stdout + done.stderr
    return done
