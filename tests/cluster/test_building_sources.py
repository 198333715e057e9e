"""Git repositories, downloads and archives reach an image through the real builder."""

import gzip
import os
import shutil
import stat
import tarfile
from pathlib import Path

import pytest

from tests.support.hostile_archives import tar
from tests.support.images.build_node import Node, node
from tests.support.images.build_sources import commit, serving

__all__ = ["node"]

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.skipif(os.geteuid() != 0 or shutil.which("buildah") is None, reason="needs root and buildah"),
]


async def test_remote_sources_are_cached_until_they_change(node: Node, tmp_path: Path) -> None:
    with serving(tmp_path) as site:
        url = site.url.replace("//", "//hidden@")
        site.pages["/a.tgz"] = 200, {}, gzip.compress(tar([("unpacked", tarfile.REGTYPE, "")]))
        site.pages["/file"] = 200, {}, b"1"
        commit(tmp_path / "app.git", {"d/code": "app", "d/secret": "", "d/.dockerignore": ".*\nsecret", "other": ""})
        commit(tmp_path / "lib.git", {"code": "lib"})
        text = f"COPY . /\nADD {url}/lib.git /lib\nADD --unpack {url}/a.tgz /\nADD {url}/file /\n"

        async def executed() -> int:
            built = await node.build(text, "FROM scratch\n", contexts={"": f"{url}/app.git#main:d"})
            assert not any(b"hidden" in message.SerializeToString() for message in built.messages)
            return len(built.executed)

        assert [await executed(), await executed()] == [4, 0]
        site.pages["/file"] = 200, {}, b"2"
        assert await executed() == 1
    assert await node.files() == {
        "code": (stat.S_IFREG | 0o644, 0, b"app"),
        "lib": (stat.S_IFDIR | 0o755, 0, b""),
        "lib/code": (stat.S_IFREG | 0o644, 0, b"lib"),
        "unpacked": (stat.S_IFREG | 0o755, 0, b"x"),
        "file": (stat.S_IFREG | 0o600, 0, b"2"),
    }
