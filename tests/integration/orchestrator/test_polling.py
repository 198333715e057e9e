"""Polls a real Gitea on loopback, from the real sandbox."""

import asyncio
import io
import random
import subprocess
import tarfile
import tempfile
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from swarm.host.process import run
from swarm.v1.sources_pb2 import Source, SourceSpec
from swarm.v1.types_pb2 import Cluster

from orchestrator.core.store import Create, Store
from orchestrator.features.delivery.sources import workspace
from orchestrator.features.delivery.sources.confined import limits
from orchestrator.features.delivery.sources.repository import PollResult, poll
from orchestrator.features.delivery.sources.workspace import SourceWorkspace
from tests.support.gitea import PASSWORD, USER, Gitea, Repository, gitea
from tests.support.stacks.checkouts import within

pytestmark = [pytest.mark.root, pytest.mark.slow]


@pytest.fixture(scope="module")
def server() -> Iterator[Gitea]:
    with gitea("127.0.0.1") as running:
        yield running


@pytest.fixture
def kept(tmp_path: Path) -> Iterator[SourceWorkspace]:
    with closing(SourceWorkspace(tmp_path)) as empty:
        yield empty


async def polled(
    repository: Repository, known: str = "", kept: SourceWorkspace | None = None, **fields: Any
) -> tuple[PollResult, dict[str, bytes]]:
    """Also returns the files whose names have no leading dot."""
    login = {"username": USER, "password": PASSWORD, "ca_pem": repository.server.ca_file.read_text()}
    source, files = Source(spec=SourceSpec(name="shop", **{"url": repository.https_url, **login, **fields})), {}
    snapshot = Store().snapshot().with_changes([Create(Cluster(id="c"))])
    with closing(SourceWorkspace(Path(tempfile.gettempdir()))) as new:
        result = await poll(snapshot, source, known, kept or new)
        if result.tree and not result.refusal:
            with tarfile.open(fileobj=io.BytesIO(within(kept or new, "tar --create --hard-dereference ."))) as tar:
                for each in tar:
                    assert ".git" not in Path(each.name).parts
                    if each.isfile() and "/." not in each.name and (file := tar.extractfile(each)):
                        files[each.name.removeprefix("./")] = file.read()
    return result, files


async def test_submodules_and_lfs_files_are_fetched(server: Gitea, tmp_path: Path) -> None:
    site, theme, fonts = map(server.repository, ("site", "theme", "fonts"))
    theme.add_submodule("fonts", fonts.ssh_url, fonts.push({"a.ttf": fonts.upload(b"font")}))
    site.add_submodule("www/my theme", "../theme.git", theme.push({"site.css": "pinned"}))
    theme.push({"site.css": "newer"})
    site.add_submodule("docs", "https://other.test/docs.git", "1" * 40)
    site.push({"www/logo.png": site.upload(b"logo"), "www/same.png": site.upload(b"logo")})
    expected = {
        "logo.png": b"logo",
        "same.png": b"logo",
        "my theme/site.css": b"pinned",
        "my theme/fonts/a.ttf": b"font",
    }
    result, files = await polled(site, path="www")
    assert (files, result.tree) == (expected, site.git("rev-parse", "HEAD:www")), result

    private, public = new_key(tmp_path / "key")
    site.add_deploy_key(public)
    over_ssh = {"url": site.ssh_url, "ssh_key": private, "password": "", "path": "www"}
    result, _ = await polled(site, **over_ssh)
    assert 'submodule "my theme"' in result.error and "not authorized" in result.error and not result.commit
    theme.add_deploy_key(public)
    fonts.add_deploy_key(public)
    result, files = await polled(site, **over_ssh)
    assert files == expected, result


def new_key(path: Path) -> tuple[str, str]:
    subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", path], check=True, timeout=60)
    return path.read_text(), path.with_suffix(".pub").read_text()


async def test_what_cannot_be_fetched_is_named(server: Gitea) -> None:
    site = server.repository("lacking")
    site.add_submodule("docs", "https://ann:hush@other.test/docs.git", "1" * 40)
    commit = site.push({})
    result, _ = await polled(site)
    assert result.commit == commit and 'submodule "docs" is at other.test,' in result.refusal
    site.add_submodule("docs", site.https_url, "1" * 40)
    site.push({})
    assert '"docs": the server lacks its commit 1111111' in (await polled(site))[0].error

    site.git("config", "--file=.gitmodules", "submodule.docs.update", "none")
    pointer = f"version https://git-lfs.github.com/spec/v1\noid sha256:{'0' * 64}\nsize 5\n"
    site.push({"art/a.psd": pointer})
    assert 'LFS file "art/a.psd": the server says' in (await polled(site))[0].error
    site.push({".lfsconfig": "[lfs]\nurl = https://other.test/lfs\n"})
    assert 'LFS file "art/a.psd" is at other.test,' in (await polled(site))[0].refusal
    site.push({".lfsconfig": "[lfs]\nfetchexclude = video, art/*.psd\n"})
    assert (await polled(site, path="art"))[1] == {"a.psd": pointer.encode()}
    assert 'no directory "app"' in (await polled(site, path="app"))[0].refusal


async def test_a_commit_past_the_size_limit_is_refused(server: Gitea, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "MAX_FILE_BYTES", 2 << 20)
    site = server.repository("large")
    for files in (
        {"big/packed": random.Random(0).randbytes(3 << 20).hex()},
        {"big/unpacked": "0" * (3 << 20)},
        {f"big/{number}": "small" for number in range(600)},
        {"big/in-lfs": site.upload(bytes(3 << 20))},
    ):
        commit = site.push(files | {"deploy/a": "a"})
        result, _ = await polled(site)
        assert result.commit == commit and "size limit of 1024 MiB" in result.refusal, result
        assert (await polled(site, path="deploy"))[1] == {"a": b"a"}
        site.git("rm", "-r", "big")


def noise(seed: int, size: int = 400_000) -> str:
    """It compresses to about a half."""
    return random.Random(seed).randbytes(size // 2).hex()


@pytest.mark.parametrize("path", ["", "www"])
async def test_only_what_is_new_is_fetched(
    server: Gitea, kept: SourceWorkspace, monkeypatch: pytest.MonkeyPatch, path: str
) -> None:
    write, relayed = asyncio.StreamWriter.write, []

    def counting(writer: asyncio.StreamWriter, data: bytes) -> None:
        relayed.append(len(data))
        write(writer, data)

    async def fetched_bytes() -> int:
        expected = await polled(site, path=path)
        relayed.clear()
        assert await polled(site, path=path, kept=kept) == expected and expected[1]
        return sum(relayed)

    monkeypatch.setattr(asyncio.StreamWriter, "write", counting)
    site, theme = server.repository(f"cached{path}"), server.repository(f"cached-theme{path}")
    site.add_submodule("www/theme", theme.https_url, theme.push({"large": noise(0)}))
    site.push({"www/large": noise(1), "www/video": site.upload(noise(2).encode()), "other": noise(3)})
    assert await fetched_bytes() == pytest.approx(880_000 if path else 1_110_000, abs=60_000)
    site.push({"www/line": "never polled"})
    site.add_submodule("www/theme", theme.https_url, theme.push({"line": "new"}))
    site.push({"www/line": "new", "other": noise(4 if path else 3)})
    assert await fetched_bytes() < 50_000
    site.git("reset", "--soft", "HEAD~2")
    site.push({"www/line": "forced"})
    assert await fetched_bytes() < 50_000
    assert (await polled(site, kept=kept))[1]["other"] == (site.directory / "other").read_bytes()


async def test_a_kept_checkout_equals_a_new_one_and_only_changed_files_are_written(server: Gitea, kept) -> None:
    async def push(files: dict[str, str]) -> None:
        site.push(files)
        with closing(SourceWorkspace(Path(tempfile.gettempdir()))) as new:
            expected = await polled(site, kept=new)
            assert await polled(site, kept=kept) == expected and expected[1]
            assert within(kept, listing) == within(new, listing)

    listing, stamp = "find . -printf '%p %M %l\\n' | sort", "stat --format='%i %z' same"
    site, theme, other = map(server.repository, ("kept", "kept-theme", "kept-other"))
    pointer = theme.upload(b"unwanted")
    themed = theme.push({"a.css": "a", "big": pointer, ".lfsconfig": "[lfs]\nfetchexclude = big\n"})
    site.add_submodule("theme", theme.https_url, themed)
    video = site.upload(b"video")
    await push({"same": "1\n", "changed": "1", "gone/file": "1", "video": video, "tool": video, "kind": "file"})
    before = within(kept, stamp)

    site.git("rm", "-r", "gone", "kind")
    (site.directory / "tool").chmod(0o755)
    site.add_submodule("theme", theme.https_url, theme.push({"b.css": "b"}))
    await push({"changed": "2", "kind/file": "directory"})
    site.add_submodule("theme", other.https_url, other.push({"c.css": "c"}))
    await push({"video": site.upload(b"another")})
    assert within(kept, stamp) == before
    assert len(within(kept, "ls ../cache/lfs").split()) == 2

    await push({".gitattributes": "same eol=crlf\n"})
    assert within(kept, "cat same") == b"1\r\n"
    site.git("config", "--file=.gitmodules", "submodule.theme.update", "none")
    await push({})
    assert not within(kept, "ls theme")


async def test_earlier_commits_cost_no_commit_its_room(server: Gitea, kept, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "MAX_FILE_BYTES", 2 << 20)
    site = server.repository("growing")
    for seed in range(6):
        data = noise(seed, 900_000)
        site.push({"large": data if seed < 3 else site.upload(data.encode())})
        result, files = await polled(site, kept=kept)
        assert files == {"large": data.encode()} and 900_000 < kept.bytes_on_disk < 3 << 20, result


async def test_a_full_disk_below_the_workspace_deploys_no_half_written_file(server: Gitea, tmp_path: Path) -> None:
    site = server.repository("cramped")
    site.push({"small": "1"})
    await run(["mount", "-t", "tmpfs", "-o", "size=4m", "small", tmp_path])
    try:
        with closing(SourceWorkspace(tmp_path)) as kept:
            assert (await polled(site, kept=kept))[1] == {"small": b"1"}
            site.push({"large": noise(0, 6_000_000)})
            result, _ = await polled(site, kept=kept)
            assert "cannot write the checkout to its disk" in result.error and not kept.bytes_on_disk, result
            await run(["mount", "-o", "remount,size=32m", tmp_path])
            assert (await polled(site, kept=kept))[1]["large"] == noise(0, 6_000_000).encode()
    finally:
        await run(["umount", "--lazy", tmp_path])


async def test_a_host_that_cannot_mount_a_file_checks_out_into_memory(
    server: Gitea, kept, monkeypatch, tmp_path
) -> None:
    (tmp_path / "mkfs.ext4").symlink_to("/bin/false")
    monkeypatch.setattr(workspace, "HOST_PATH", f"{tmp_path}:{workspace.HOST_PATH}")
    site = server.repository("in-memory")
    site.push({"a": "1"})
    assert (await polled(site, kept=kept))[1] == {"a": b"1"} and not kept.bytes_on_disk


async def test_a_poll_that_finds_nothing_new_creates_no_file_system(server: Gitea, kept) -> None:
    site = server.repository("quiet")
    first = site.push({"a": "1"})
    assert (await polled(site, first, kept=kept))[0] == PollResult(first) and kept.namespace is None
    site.push({"a": "2"})
    assert (await polled(site, first, kept=kept))[1] == {"a": b"2"}


async def test_branches_and_tags_have_their_usual_names(server: Gitea) -> None:
    site = server.repository("named")
    tagged = site.push({"a": "1"})
    server.api(f"repos/{USER}/named/tags", {"tag_name": "v1", "target": tagged, "message": "annotated"})
    newest = site.push({"a": "2"})
    for branch, commit in (("refs/heads/main", newest), ("origin/main", newest), ("v1", tagged)):
        assert (await polled(site, branch=branch))[0].commit == commit
    assert (await polled(site, tagged, branch="refs/tags/v1"))[0] == PollResult(tagged)
    assert 'no branch or tag "mian"' in (await polled(site, branch="mian"))[0].error
    refused = (await polled(site, password="expired"))[0].error
    assert "refuses the credentials" in refused and "the server says: " in refused
