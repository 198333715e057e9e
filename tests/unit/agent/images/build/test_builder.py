"""Builds that follow one another. buildah is what stands in the store's list of working containers."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator
from contextlib import aclosing
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock

import pytest
from swarm.identity.peers import TlsFiles
from swarm.v1.types_pb2 import LoginSpec

from agent.images.build.builder import Builds
from agent.images.build.steps import Steps
from agent.images.interface import BuildInputs
from agent.images.storage.directory import Storage
from agent.images.storage.layers import Layers


class Builder:
    """A build has one working container until it ends; one that is interrupted leaves it. Removing waits to be `released`."""

    def __init__(self, store: Path) -> None:
        self._list = store / "vfs-containers" / "containers.json"
        self._list.parent.mkdir(parents=True)
        self.begun = 0
        self.removing, self.released = asyncio.Event(), asyncio.Event()

    @property
    def containers(self) -> list[int]:
        return list(json.loads(self._list.read_text())) if self._list.exists() else []

    async def run(self, driver: str, words: list[str], subject: str) -> str:
        assert words == ["rm", "--all"]
        self.removing.set()
        await self.released.wait()
        self._list.write_text("[]")
        return ""

    async def lines(self, driver: str, words: list[str], subject: str, **_: Any) -> AsyncIterator[str]:
        self.begun += 1
        mine = self.begun
        self._list.write_text(json.dumps([*self.containers, mine]))
        yield 'missing "TARGETARCH" build argument. Try adding "--build-arg TARGETARCH=<VALUE>" to the command line'
        yield "STEP 1"
        await asyncio.sleep(0.01)
        assert mine in self.containers, "container not known"
        self._list.write_text("[]")
        self.secrets = [Path(word.partition("src=")[2]).read_text() for word in words if word.startswith("--secret=")]
        self.read = {
            word: Path(words[place + 1]).read_text()
            for place, word in enumerate(words)
            if word in ("--file", "--ignorefile", "--authfile")
        }
        Path(words[words.index("--iidfile") + 1]).write_text("sha256:1")


@pytest.fixture
def parts(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> tuple[Builds, Builder]:
    steps = Steps(tmp_path / "run", "/swarm", "")
    storage = Storage(tmp_path / "state", tmp_path / "run", TlsFiles(tmp_path), "", steps.clear)
    builds, builder = Builds(storage, steps), Builder(tmp_path / "store")
    layers = Layers(tmp_path / "store", "vfs")
    monkeypatch.setattr(storage, "open", AsyncMock(return_value=(layers, None)))
    monkeypatch.setattr(storage.buildah, "run", builder.run)
    monkeypatch.setattr(storage.buildah, "lines", builder.lines)
    return builds, builder


@pytest.mark.root
async def test_a_client_can_give_instructions_secrets_and_logins(parts: tuple[Builds, Builder], tmp_path: Path) -> None:
    builds, builder = parts
    (tmp_path / ".dockerignore").write_text("*")
    inputs = BuildInputs(
        b"FROM r.example/base", {"token": b"hidden"}, [LoginSpec(name="r.example", username="me")], filtered=True
    )
    lines = builds.build(tmp_path, tags=[], file="missing", build_args={}, target="", no_cache=False, inputs=inputs)
    assert [line async for line in lines] == ["STEP 1", "sha256:1"]
    assert builder.read["--file"] == "FROM r.example/base"
    assert builder.read["--ignorefile"] == "", "the client has left out what it ignores"
    assert "r.example" in builder.read["--authfile"]
    assert builder.secrets == ["hidden"]
    assert not list((tmp_path / "run").rglob("auth-*")), "no secret stays"


@pytest.mark.root
async def test_a_build_that_follows_an_interrupted_one_keeps_its_own_container(
    parts: tuple[Builds, Builder], tmp_path: Path
) -> None:
    """A user interrupted a build and started it again at once: it failed, "container not known"."""
    builds, builder = parts
    (tmp_path / "Containerfile").write_text("FROM scratch")

    def build() -> Any:
        return builds.build(tmp_path, tags=["r/web:1"], file="", build_args={}, target="", no_cache=False)

    async def whole() -> list[str]:
        return [line async for line in build()]

    async with aclosing(build()) as lines:
        assert await anext(lines) == "STEP 1"
        interrupting = asyncio.create_task(lines.aclose())
        await builder.removing.wait()
        following = asyncio.create_task(whole())
        await asyncio.sleep(0.005)
        builder.released.set()
        assert await following == ["STEP 1", "sha256:1"]
        await interrupting
    assert builder.containers == []
