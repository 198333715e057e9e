"""Repositories are checked out from real HTTP and SSH servers on loopback."""

import os
import stat
from pathlib import Path

import pytest
from swarm.basics.errors import FailedPrecondition, InvalidArgument, NotFound, SwarmError

from agent.images.build.files import remote
from agent.images.build.files.digests import Digests
from agent.images.build.files.git import checkout
from agent.images.build.graph import Git
from tests.support.images.build_sources import Client, Site, commit, git
from tests.support.images.git_over_ssh import serving_over_ssh, ssh_agent
from tests.support.trees import read_tree, write_tree


@pytest.fixture
def first(site: Site) -> str:
    """The first of two commits of `app.git`."""
    repository = site.repositories / "app.git"
    commit_id = commit(repository, {"d/version": "1"})
    git(repository, "tag", "--annotate", "--message=one", "v1")
    git(repository, "branch", "release/old")
    git(repository, "update-ref", "refs/pull/7/head", commit_id)
    commit(repository, {"d/version": "2"})
    return commit_id


def add_submodule(site: Site, url: str) -> None:
    repository, pinned = site.repositories / "app.git", commit(site.repositories / "lib.git", {"code": "pinned"})
    commit(site.repositories / "lib.git", {"code": "newer"})
    git(repository, "update-index", "--add", "--cacheinfo", f"160000,{pinned},lib")
    commit(repository, {".gitmodules": f'[submodule "lib"]\npath = lib\nurl = {url}\n'})


@pytest.mark.parametrize(
    ("suffix", "files"),
    [
        ("", {"d/version": "2"}), ("#:d", {"version": "2"}), ("#release/old", {"d/version": "1"}),
        ("#v1:/d/", {"version": "1"}), ("#pull/7/head", {"d/version": "1"}), ("#{full}", {"d/version": "1"}),
        ("#{short}", {"d/version": "1"}), ("?tag=v1&subdir=d&checksum={short}", {"version": "1"}),
    ],
)  # fmt: skip
async def test_references_and_directories(
    suffix: str, files: dict[str, str], site: Site, first: str, directory: Path
) -> None:
    url = f"{site.url}/app.git" + suffix.format(full=first, short=first[:8])
    assert read_tree(await remote.context(url, directory, Client())) == files


@pytest.mark.parametrize(
    ("path", "checksum", "kind", "sentence"),
    [
        ("app.git#nothing", "", NotFound, 'has no branch, tag or commit "nothing"'),
        ("app.git#--upload-pack=x", "", NotFound, "has no branch, tag or commit"),
        ("app.git#" + "1" * 40, "", NotFound, "has no branch, tag or commit"),
        ("app.git#main:../../..//etc", "", NotFound, 'has no directory "etc"'),
        ("app.git", "0" * 12, FailedPrecondition, "is at commit [0-9a-f]{40}, but the checksum expects 000"),
        ("other.git", "", FailedPrecondition, "cannot be fetched: repository .* not found"),
        ("app.git?depth=1", "", InvalidArgument, "unknown parameter"),
    ],
)
async def test_failures(
    *, path: str, checksum: str, kind: type[SwarmError], sentence: str, site: Site, first: str, directory: Path
) -> None:
    with pytest.raises(kind, match=sentence) as raised:
        await checkout(Git(f"{site.url.replace('//', '//me:hidden@')}/{path}", checksum=checksum), directory, Client())
    assert "hidden" not in str(raised.value)


async def test_a_kept_git_directory_has_the_tag_and_no_credentials(site: Site, first: str, tmp_path: Path) -> None:
    source = Git(f"{site.url.replace('//', '//me:hidden@')}/app.git#v1", keep_git_directory=True, checksum=first)
    site.required = "Basic bWU6aGlkZGVu"
    one, other = [await checkout(source, write_tree(tmp_path / name, {}), Client()) for name in ("one", "other")]
    assert await Digests().of(one, "/") == await Digests().of(other, "/"), "later steps stay cached"
    assert (git(one, "describe"), git(one, "status", "--short")) == ("v1", "")
    written = b"".join(path.read_bytes() for path in (tmp_path / "one").rglob("*") if path.is_file())
    assert b"hidden" not in written and b"bWU6aGlkZGVu" not in written


@pytest.mark.slow
@pytest.mark.parametrize(
    ("secrets", "header"),
    [
        ({"GIT_AUTH_TOKEN": b"token\n"}, "Basic eC1hY2Nlc3MtdG9rZW46dG9rZW4="),
        ({"GIT_AUTH_TOKEN": b"general", "GIT_AUTH_HEADER.{host}": b"Bearer own"}, "Bearer own"),
    ],
)
async def test_secrets_open_a_repository_and_its_submodules(
    secrets: dict[str, bytes], header: str, site: Site, first: str, tmp_path: Path
) -> None:
    add_submodule(site, "../lib.git")
    site.required, source = header, Git(f"{site.url}/app.git")
    with pytest.raises(FailedPrecondition, match="pass a token as the secret GIT_AUTH_TOKEN"):
        await checkout(source, write_tree(tmp_path / "without", {}), Client())
    client = Client({name.format(host=site.url.removeprefix("http://")): value for name, value in secrets.items()})
    files = read_tree(await checkout(source, write_tree(tmp_path / "with", {}), client))
    assert sorted(files) == [".gitmodules", "d/version", "lib/code"] and files["lib/code"] == "pinned"


@pytest.mark.parametrize("url", ["{base}/lib.git", "file://{base}/lib.git", "ext::touch {base}/ran"])
async def test_submodules_cannot_use_the_hosts_files_or_programs(
    url: str, site: Site, first: str, directory: Path
) -> None:
    add_submodule(site, url.format(base=site.repositories))
    with pytest.raises(FailedPrecondition, match=r"transport '(file|ext)' not allowed"):
        await checkout(Git(f"{site.url}/app.git"), directory, Client())
    assert not (site.repositories / "ran").exists()


async def test_the_hosts_settings_have_no_effect(
    site: Site, first: str, directory: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    commit(site.repositories / "app.git", {"text": "line\n"})
    home = write_tree(tmp_path / "home", {".gitconfig": "[core]\nautocrlf = true\n"})
    monkeypatch.setenv("HOME", str(home))
    monkeypatch.setenv("GIT_CONFIG_GLOBAL", str(home / ".gitconfig"))
    umask = os.umask(0o077)
    try:
        tree = await checkout(Git(f"{site.url}/app.git"), directory, Client())
    finally:
        os.umask(umask)
    assert (tree / "text").read_bytes() == b"line\n"
    assert [stat.S_IMODE((tree / name).stat().st_mode) for name in ("d", "text")] == [0o755, 0o644]


@pytest.mark.slow
async def test_ssh_logs_in_with_the_clients_agent(site: Site, first: str, tmp_path: Path) -> None:
    with ssh_agent(tmp_path) as (agent, key), serving_over_ssh(site.repositories / "app.git", key) as port:
        source = Git(f"ssh://git@127.0.0.1:{port}/app.git#v1")
        with pytest.raises(FailedPrecondition, match="build with --ssh default"):
            await checkout(source, write_tree(tmp_path / "none", {}), Client())
        with pytest.raises(FailedPrecondition, match="Permission denied"):
            await checkout(source, write_tree(tmp_path / "gone", {}), Client(agent=tmp_path / "no-agent"))
        tree = await checkout(source, write_tree(tmp_path / "with", {}), Client(agent=agent))
    assert read_tree(tree) == {"d/version": "1"}


async def test_a_node_without_git_says_so(site: Site, directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", str(directory))
    with pytest.raises(FailedPrecondition, match="this node has no `git`"):
        await checkout(Git(f"{site.url}/app.git"), directory, Client())
