"""URLs of remote sources are recognized as in Docker, and shown without credentials."""

from swarm.builds.urls import is_git, is_url, without_credentials


def test_kinds_of_sources() -> None:
    assert all(map(is_git, ["https://h/a.git", "https://h/a.git#v1:d", "git@h:a/b", "ssh://h/a", "git://h/a"]))
    assert not any(map(is_git, ["https://h/a.tar", "https://h/a.git/x", "https://h/a#b.git"]))
    assert is_url("http://h/a.tar") and not any(map(is_url, ["a.git", "./me@h:a", "ext::sh", "file:///a.git"]))


def test_credentials_are_removed_from_text() -> None:
    assert without_credentials("ADD https://me:p@ss@h/a@b https://token@h/c /") == "ADD https://h/a@b https://h/c /"
    assert without_credentials("ssh://git@h/a ssh://me:password@h/a") == "ssh://git@h/a ssh://h/a"
