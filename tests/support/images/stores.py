"""Real image stores that build images and use a registry with mutual TLS. They need root."""

import os
import shutil
import uuid
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest

from agent.images.store import BuildahImages
from tests.support.building import build_with
from tests.support.images import registry as registries
from tests.support.images.registry import Authority, Registry

NEEDS_BUILDAH = pytest.mark.skipif(
    os.geteuid() != 0 or shutil.which("buildah") is None, reason="needs root and buildah"
)
DOCKERFILE = """FROM scratch
COPY busybox /bin/busybox
ENV GREETING=hello
ARG FLAVOUR=plain
LABEL flavour=$FLAVOUR
HEALTHCHECK --interval=5s CMD ["/bin/busybox", "true"]
RUN ["/bin/busybox", "mkdir", "/tmp"]
VOLUME /data
WORKDIR /srv
USER 5:6
STOPSIGNAL SIGINT
ENTRYPOINT ["/bin/busybox"]
CMD ["sleep", "1000"]
"""


@pytest.fixture(scope="module")
def authority() -> Authority:
    return Authority()


@pytest.fixture
def registry(base: Path, authority: Authority) -> Iterator[Registry]:
    found = registries.start(base / "registry", authority.issue(base / "registry-tls"))
    yield found
    found.stop()


def store(base: Path, name: str, authority: Authority, registry: Registry | None = None) -> BuildahImages:
    tls = authority.issue(base / name / "certificates")
    address = registry.address if registry is not None else ""
    return BuildahImages(base / name / "state", base / name / "run", tls, lambda: address)


def context(base: Path, text: str = DOCKERFILE) -> Path:
    directory = base / f"context-{uuid.uuid4().hex[:6]}"
    directory.mkdir()
    shutil.copy(shutil.which("busybox") or "/bin/busybox", directory / "busybox")
    (directory / "Dockerfile").write_text(text)
    return directory


async def lines(iterator: AsyncIterator[str]) -> list[str]:
    return [line async for line in iterator]


async def build(images: BuildahImages, directory: Path, tag: str, **build_args: str) -> str:
    return (await build_with(images, directory, tags=[tag], build_args=build_args)).image_id
