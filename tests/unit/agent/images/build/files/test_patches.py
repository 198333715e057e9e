"""What a patch contains, and when a whole layer is better."""

import stat

import pytest

from agent.images.build.files.patches import (
    PatchFile,
    add_names,
    patch_between,
    read_listing,
    read_names,
    write_listing,
)

DIRECTORY = PatchFile(stat.S_IFDIR | 0o755, 0, "", "")


def file(content: str = "", size: int = 1, first_name: str = "") -> PatchFile:
    return PatchFile(stat.S_IFREG | 0o644, size, first_name, content)


BASE = {"a": DIRECTORY, "a/b": DIRECTORY, "a/b/c": file(), "a/d": file(), "large": file(size=1 << 20)}


def test_a_changed_file_comes_with_its_parents() -> None:
    patch = patch_between(BASE, BASE | {"a/b/c": file("new")}, 0)
    assert patch.written == ["a", "a/b", "a/b/c"]


def test_a_file_whose_change_was_undone_is_written_again(tmp_path) -> None:
    assert not read_names(tmp_path / "patched")
    add_names(["a/d"], tmp_path / "patched")
    add_names(["gone\udcff"], tmp_path / "patched")
    patch = patch_between(BASE, BASE, 0, read_names(tmp_path / "patched"))
    assert patch.written == ["a", "a/d"]


@pytest.mark.parametrize(
    "instead",
    [{}, {"a/e": file()}, {"a/d": DIRECTORY}, {"a/d": PatchFile(stat.S_IFLNK | 0o777, 0, "", "")}],
    ids=["deleted", "renamed", "directory", "link"],
)
def test_a_file_that_is_gone_needs_a_whole_layer(instead: dict[str, PatchFile]) -> None:
    assert patch_between(BASE, {name: each for name, each in BASE.items() if name != "a/d"} | instead, 0) is None


def test_hard_links_allow_a_patch_only_if_they_are_unchanged() -> None:
    linked = BASE | {"link": file(first_name="a/d")}
    assert patch_between(linked, linked | {"new": file()}, 0).written == ["new"]
    assert patch_between(BASE, linked, 0) is None
    assert patch_between(linked, BASE, 0) is None


def test_patches_end_when_they_add_up_to_half_of_the_layer() -> None:
    wanted = BASE | {"new": file(size=300_000)}
    size = patch_between(BASE, wanted, 0).size
    assert patch_between(BASE, wanted, size) is not None
    assert patch_between(BASE, wanted, 2 * size) is None


def test_a_listing_keeps_its_order_and_names_that_are_not_utf_8(tmp_path) -> None:
    listing = {"z\udcff\n": file("x")} | BASE
    write_listing(listing, tmp_path / "listing")
    assert list(read_listing(tmp_path / "listing").items()) == list(listing.items())
    assert read_listing(tmp_path / "missing") is None
