"""Images as clients of Docker's API see them."""

import json

import pytest
from swarm.basics.clock import timestamp
from swarm.v1 import node_pb2 as node

from orchestrator.docker.images import (
    LayerProgress,
    as_typed,
    chosen,
    history,
    inspected,
    listed,
    short_name,
    tagged,
)

WEB = node.ImageInfo(
    id="sha256:" + "a" * 64, names=["docker.io/library/web:1"], digest="sha256:d", size_bytes=7, created_at=timestamp(5),
    labels={"tier": "web"},
)  # fmt: skip
BARE = node.ImageInfo(id="sha256:" + "b" * 64, size_bytes=7, created_at=timestamp(9))


@pytest.mark.parametrize(
    ("name", "registry", "shown"),
    [
        ("docker.io/library/alpine:3", "", "alpine:3"),
        ("docker.io/me/web:3", "", "me/web:3"),
        ("r:5000/web:3", "", "r:5000/web:3"),
        ("r:5000/web:3", "r:5000", "web:3"),
        ("docker.io/library/alpine:3", "r:5000", "docker.io/library/alpine:3"),
    ],
)
def test_names_are_shown_as_users_write_them(name: str, registry: str, shown: str) -> None:
    assert short_name(name, registry) == shown


def test_names_from_clients() -> None:
    assert as_typed("docker.io/library/alpine") == as_typed("index.docker.io/library/alpine") == "alpine"
    assert tagged("docker.io/library/alpine", "3") == "alpine:3"
    assert tagged("alpine", "sha256:abc") == "alpine@sha256:abc"


def test_an_image_in_a_list() -> None:
    shown = listed(WEB, "", (1, 45))
    assert (shown["RepoTags"], shown["RepoDigests"], shown["Created"]) == (["web:1"], ["web@sha256:d"], 5)
    assert listed(BARE, "", (1, 45))["RepoTags"] == []
    assert listed(BARE, "", (1, 42))["RepoTags"] == ["<none>:<none>"]


def test_filters() -> None:
    def ids(**filters: list[str]) -> list[str]:
        return [each.id[7:8] for each in chosen([WEB, BARE], filters, "", 100.0)]

    assert ids() == ["b", "a"]
    assert ids(dangling=["true"]) == ["b"]
    assert ids(reference=["w*"]) == ids(reference=["web:1"]) == ids(label=["tier=web"]) == ids(until=["7"]) == ["a"]
    assert ids(since=["web"]) == ["b"]


def test_a_filter_by_name_hides_the_other_names_of_an_image() -> None:
    image = node.ImageInfo(id=WEB.id, names=["r:5000/web:1", "r:5000/web:2", "r:5000/other:1"])
    for pattern, shown in (("web", ["web:1", "web:2"]), ("*:1", ["web:1", "other:1"])):
        (found,) = chosen([image], {"reference": [pattern]}, "r:5000", 100.0)
        assert listed(found, "r:5000", (1, 45))["RepoTags"] == shown


def test_an_inspected_image_and_its_history() -> None:
    steps = [
        {"created": "1970-01-01T00:00:03Z", "created_by": "ADD /"},
        {"created": "1970-01-01T00:00:05Z", "created_by": "CMD sh", "empty_layer": True},
    ]
    found = node.InspectImageResponse(
        image=WEB, layers=["sha256:l"], layer_sizes=[7], config='{"Cmd": ["sh"]}',
        document=json.dumps({"author": "me", "created": "1970-01-01T00:00:05Z", "history": steps}),
    )  # fmt: skip
    shown = inspected(found, "", (1, 44))
    assert (shown["Author"], shown["Config"]["Cmd"], shown["ContainerConfig"]["Env"]) == ("me", ["sh"], None)
    assert "ContainerConfig" in inspected(found, "", (1, 45))
    assert [(step["Id"][:8], step["Created"], step["Size"], step["Tags"]) for step in history(found, "")] == [
        ("sha256:a", 5, 0, ["web:1"]),
        ("<missing", 3, 7, None),
    ]


def test_progress() -> None:
    lines = [
        "Trying to pull docker.io/library/web:1...",
        "Getting image source signatures",
        "Copying blob sha256:0123456789abcdef",
        "Copying blob ba9876543210 skipped: already exists",
        "the registry has not answered yet",
        "Writing manifest to image destination",
        "sha256:" + "a" * 64,
    ]
    layers = LayerProgress()
    assert [document["status"] for document in filter(None, map(layers.translate, lines))] == [
        "Pulling fs layer",
        "Already exists",
        "the registry has not answered yet",
    ]
    assert layers.completions() == [{"status": "Pull complete", "progressDetail": {}, "id": "0123456789ab"}]


def test_the_time_that_inspect_prints_excludes_its_image() -> None:
    for microseconds in range(123_450, 123_460):
        image = node.ImageInfo(id="sha256:a", created_at=timestamp(1_800_000_000 + microseconds / 1e6))
        assert not chosen([image], {"until": [f"2027-01-15T08:00:00.{microseconds}789Z"]}, "", 100.0)
        assert chosen([image], {"until": [f"2027-01-15T08:00:00.{microseconds + 1}Z"]}, "", 100.0)
