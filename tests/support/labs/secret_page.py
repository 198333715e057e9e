"""A web server on every host of a lab. Its page has the text that `wire` looks for in captures."""

import shutil
from pathlib import Path

from orchestrator.lab.quickstart import BUSYBOX
from tests.support.lab import TestLab
from tests.support.labs.wire import SECRET

DOCKERFILE = """FROM scratch
COPY busybox /bin/busybox
RUN ["/bin/busybox", "--install", "-s", "/bin"]
COPY index.html /www/
STOPSIGNAL SIGKILL
CMD ["sh", "-c", "echo started; exec httpd -f -h /www"]
"""
STACK = """
services:
  web:
    build: .
    image: shop
    x-domains: ["shop.localhost,port=80"]
    deploy:
      mode: global
      placement: {constraints: [node.hostname != m1, node.hostname != w1]}
      update_config: {monitor: 100ms}
  db:
    image: shop
    volumes: ["data:/data"]
    deploy:
      update_config: {monitor: 100ms}
volumes:
  data:
    x-copies: {count: 3, every: 2s}
"""


def project(directory: Path, page: bytes = SECRET) -> str:
    shutil.copy(BUSYBOX, directory / "busybox")
    (directory / "Dockerfile").write_text(DOCKERFILE)
    (directory / "index.html").write_bytes(page)
    (directory / "compose.yaml").write_text(STACK)
    return str(directory)


def run_everywhere(lab: TestLab, directory: Path) -> None:
    lab.swarmctl("image", "build", "-t", "shop", project(directory))
    lab.swarmctl("service", "create", "--name=web", "--mode=global", "--network=default", "shop")
