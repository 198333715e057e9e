"""How a container's files differ from its image, and the image that is made of them."""

import io
import os
import tarfile
from datetime import UTC, datetime
from pathlib import Path

from agent.images.changes import ChangedPath, ChangeKind
from agent.images.commit_layer import pack
from agent.images.container_files import image_document, joined_config
from agent.images.differences import compare
from agent.images.interface import ImageDetails, StoredImage

MODIFIED, ADDED, DELETED = ChangeKind
NOW = datetime(2026, 1, 2, 3, 4, 5, tzinfo=UTC)


def fill(root: Path, **files: str) -> str:
    for name, text in files.items():
        path = root / name.replace("__", "/")
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
        os.utime(path, (1, 1))
    return str(root)


def test_whole_trees_are_compared_where_there_are_no_overlays(tmp_path: Path) -> None:
    image = fill(tmp_path / "image", same="a", etc__old="b", etc__changed="c", gone__a="", gone__b="", kind="file")
    tree = fill(tmp_path / "tree", same="a", etc__changed="longer", new__file="", kind__now="directory")
    (tmp_path / "tree/dev").mkdir()
    fill(tmp_path / "tree", etc__hosts="")
    assert compare(tree, image, whole=True) == [
        ("/etc", MODIFIED),
        ("/etc/changed", MODIFIED),
        ("/etc/old", DELETED),
        ("/gone", DELETED),
        ("/kind", MODIFIED),
        ("/kind/now", ADDED),
        ("/new", ADDED),
        ("/new/file", ADDED),
    ]


def test_an_overlay_has_only_what_was_written(tmp_path: Path) -> None:
    image = fill(tmp_path / "image", etc__hosts="", etc__passwd="root", usr__bin__sh="")
    upper = fill(tmp_path / "upper", etc__passwd="bob", usr__bin__ls="")
    (tmp_path / "upper/var").mkdir()
    found = [str(change.path) for change in compare(upper, image, whole=False)]
    assert found == ["/etc", "/etc/passwd", "/usr", "/usr/bin", "/usr/bin/ls", "/var"]


def test_a_layer_has_files_and_the_names_of_deleted_ones(tmp_path: Path) -> None:
    tree = tmp_path / "tree"
    fill(tree, a__file="content")
    (tree / "a/link").symlink_to("file")
    (tree / "a/twin").hardlink_to(tree / "a/file")
    names = [("/a", MODIFIED), ("/a/file", ADDED), ("/a/link", ADDED), ("/a/twin", ADDED), ("/a/vanished", ADDED)]
    changes = [ChangedPath(*name) for name in (*names, ("/a/gone", DELETED), ("/top", DELETED))]
    archive = io.BytesIO()
    pack(changes, tree, archive)
    archive.seek(0)
    with tarfile.open(fileobj=archive) as layer:
        assert layer.getnames() == ["a", "a/file", "a/link", "a/twin", "a/.wh.gone", ".wh.top"]
        content = layer.extractfile("a/twin")
        assert content is not None and content.read() == b"content"


def test_configurations_are_joined_with_dockers_rules() -> None:
    below = {"Env": ["A=1", "B=2"], "Cmd": ["sh"], "Labels": {"x": "1"}, "User": "bob", "Entrypoint": ["/e"]}
    assert joined_config(below, {}) == below
    joined = joined_config(below, {"Env": ["B=3"], "Labels": {"y": "2"}, "Cmd": ["ls"], "Hostname": "h", "User": ""})
    assert joined == {
        **below,
        "Env": ["A=1", "B=3"],
        "Cmd": ["ls"],
        "Labels": {"x": "1", "y": "2"},
    }
    assert joined_config(below, {"Entrypoint": ["/f"]})["Cmd"] is None, "the command belonged to the other entrypoint"


def test_a_committed_image_has_one_layer_more() -> None:
    stored = StoredImage("sha256:1", (), "", 5, 0.0)
    below = ImageDetails(
        stored, "amd64", "linux", ("sha256:a",), {"Cmd": ["sh"]}, document={"history": [{"created_by": "x"}]}
    )
    found = image_document(
        below, joined_config(below.config, {"Cmd": ["ls", "-l"]}), "sha256:b", author="me", message="", now=NOW
    )
    assert found["rootfs"] == {"type": "layers", "diff_ids": ["sha256:a", "sha256:b"]}
    assert found["history"] == [
        {"created_by": "x"},
        {"created": "2026-01-02T03:04:05.000000Z", "created_by": "ls -l", "author": "me"},
    ]
    assert found["config"] == {"Cmd": ["ls", "-l"]} and found["architecture"] == "amd64"
