"""What a user may have meant by an image that cannot be pulled."""

import pytest

from agent.images.build.bases import similar_name

IMAGES = ["docker.io/library/python:3.11-slim", "docker.io/library/web:latest", "docker.io/library/redis@sha256:1"]


@pytest.mark.parametrize(
    ("written", "meant"),
    [
        ("pyhton:3.11-slim", "python:3.11-slim"),
        ("python:3.11", "python:3.11-slim"),
        ("python", "python:3.11-slim"),
        ("docker.io/library/python:3.11", "docker.io/library/python:3.11-slim"),
        ("docker.io/library/nginx", ""),
        ("webb", "web"),
        ("biuld", "build"),
        ("build:1", ""),
        ("redis", ""),
        ("nginx:latest", ""),
    ],
)
def test_similar_stages_and_images_are_suggested(written: str, meant: str) -> None:
    assert similar_name(written, "docker.io", ["build"], IMAGES) == meant
