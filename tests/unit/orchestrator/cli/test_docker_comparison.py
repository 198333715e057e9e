"""docs/reference/docker.md says what our command line has of Docker's."""

from tests import docker_comparison


def test_the_comparison_with_docker_is_up_to_date() -> None:
    text = docker_comparison.DOCUMENT.read_text()
    assert docker_comparison.document(text) == text, "run `.venv/bin/python -m tests.docker_comparison`"
