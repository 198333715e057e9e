"""The warning about a VOLUME that loses its data."""

from __future__ import annotations

from pathlib import Path

import pytest
from swarm.specs.syntax.fields import mount
from swarm.v1 import types_pb2 as types

from orchestrator.api.services.image_volumes import needs_volume_check, volume_warnings
from orchestrator.cli.main import run
from tests.unit.orchestrator.api.support import ServedApi


def redis(*mounts: str) -> types.ServiceSpec:
    spec = types.ServiceSpec(name="s_redis")
    spec.task.container.image_digest = "sha256:1"
    spec.task.container.mounts.extend(map(mount, mounts))
    return spec


@pytest.mark.parametrize(
    ("text", "is_lost"),
    [
        ("source=rows,target=/srv/data", False),
        ("type=tmpfs,target=/srv/data/", False),
        ("target=/srv/data", True),
        ("source=rows,target=/srv", True),
    ],
)
def test_only_a_lasting_mount_at_the_same_path_keeps_the_data(text: str, is_lost: bool) -> None:
    warnings = volume_warnings(redis(text), '{"Volumes": {"/srv/data/": {}}}')
    assert ("s_redis loses the data in /srv/data at" in "".join(warnings)) == is_lost


@pytest.mark.parametrize("config", ["", "[]", "{}", '{"Volumes": null}', '{"Volumes": [1]}'])
def test_an_image_may_have_any_configuration(config: str) -> None:
    assert not volume_warnings(redis(), config)


def test_an_unchanged_service_causes_no_request() -> None:
    assert needs_volume_check(redis(), types.ServiceSpec())
    assert needs_volume_check(redis(), redis("source=rows,target=/data"))
    assert not needs_volume_check(redis(), redis())


def test_deploy_prints_the_warning(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (tmp_path / "compose.yaml").write_text("services: {redis: {image: stateful}}")
    with ServedApi(tmp_path / "s") as api:
        assert run(["-H", api.host, "stack", "deploy", "-d", "-c", str(tmp_path / "compose.yaml"), "s"]) == 0
    assert "s_redis loses the data in /data" in capsys.readouterr().err


def test_service_create_prints_it_too(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    with ServedApi(tmp_path / "s") as api:
        assert run(["-H", api.host, "service", "create", "-d", "--name", "redis", "stateful"]) == 0
    assert "redis loses the data in /data" in capsys.readouterr().err
