"""The Dockerfile of a context that came as an archive or from a URL."""

from pathlib import Path

import pytest
from swarm.basics.errors import InvalidArgument
from swarm.v1.builds_pb2 import BuildOptions

from agent.images.build.files.dockerfiles import take_dockerfile


async def test_the_dockerfile_comes_from_inside_the_context(tmp_path: Path) -> None:
    context = tmp_path / "context"
    (context / "sub").mkdir(parents=True)
    (tmp_path / "secret").write_text("FROM outside")
    (context / "sub" / "File").write_text("FROM scratch")
    (context / "link").symlink_to("sub/File")
    (context / "leak").symlink_to(tmp_path / "secret")
    for name in ("sub/File", "link"):
        options = BuildOptions(file=name)
        await take_dockerfile(context, options)
        assert options.dockerfile == b"FROM scratch"
    for name in ("../secret", str(tmp_path / "secret"), "leak", "sub/../../secret"):
        with pytest.raises(InvalidArgument, match="the build context has no"):
            await take_dockerfile(context, BuildOptions(file=name))
