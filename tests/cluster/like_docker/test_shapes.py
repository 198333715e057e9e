"""Our answers have the shapes of a real Docker Swarm's."""

from __future__ import annotations

from tests.cluster.like_docker.scene import SERVICES, Scene


def test_the_scene_has_its_services(scene: Scene) -> None:
    assert set(scene.manager("service", "ls", "--format", "{{.Name}}").split()) == {*SERVICES, "shop_front"}
