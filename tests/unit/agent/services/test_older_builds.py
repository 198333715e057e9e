"""What clients without `Solve` get."""

from __future__ import annotations

from pathlib import Path

import pytest
from swarm.basics.errors import InvalidArgument
from swarm.v1.builds_pb2 import StepProgress
from swarm.v1.node_pb2 import BuildRequest

from agent.services.older_builds import Lines
from tests.unit.agent.services.test_services import collected, pieces, service, tar_of


def test_progress_becomes_the_lines_that_they_parse() -> None:
    updates = [
        StepProgress(number=1, title="[internal] load build context", state=StepProgress.STATE_DONE),
        StepProgress(number=2, title="[ 2/12] COPY . .", state=StepProgress.STATE_CACHED),
        StepProgress(number=3, title="[last 3/3] RUN make", output=b"one\ntw"),
        StepProgress(number=3, output=b"bad \xff", stderr=True),
        StepProgress(number=3, output=b"o\r\n", state=StepProgress.STATE_FAILED),
    ]
    lines = Lines()
    assert [(message.line, message.stderr) for update in updates for message in lines.of(update)] == [
        ("STEP 2/12: COPY . .", False), ("--> Using cache ", False), ("STEP 3/3: RUN make", False), ("one", False),
        ("two", False), ("bad \ufffd", True),
    ]  # fmt: skip


@pytest.mark.root
@pytest.mark.parametrize(
    ("options", "left"),
    [
        (BuildRequest.Options(nameless=True), "['app']"),
        (BuildRequest.Options(nameless=True, filtered=True), "['app']"),
        (
            BuildRequest.Options(nameless=True, filtered=True, instructions=b"FROM a"),
            "['.dockerignore', 'Dockerfile', 'app']",
        ),
    ],
)
async def test_the_ignore_file_may_name_the_dockerfile(
    tmp_path: Path, options: BuildRequest.Options, left: str
) -> None:
    serve, images = service(tmp_path)
    context = tar_of(("Dockerfile", b"FROM scratch"), (".dockerignore", b"*\n!app"), ("app", b"x"))
    answers = await collected(serve.Build(pieces(BuildRequest(options=options), BuildRequest(context=context)), None))
    assert images.calls[0] == f"build {left} []"
    assert [(answer.line, answer.image_id) for answer in answers] == [("STEP 1/1: RUN make", ""), ("", images.image.id)]


@pytest.mark.root
async def test_a_dockerfile_outside_of_the_archive_is_not_found(tmp_path: Path) -> None:
    (tmp_path / "Outside").write_text("FROM scratch")
    context = BuildRequest(context=tar_of(("Dockerfile", str(tmp_path / "Outside"))))
    with pytest.raises(InvalidArgument, match="has no Containerfile or Dockerfile"):
        await collected(service(tmp_path)[0].Build(pieces(BuildRequest(options={"nameless": True}), context), None))
