"""The restic of Debian 12 and 13, with directories and S3: no fault costs earlier backups, and restores are exact."""

import asyncio
import os
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from swarm.basics.clock import timestamp
from swarm.basics.errors import FailedPrecondition
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.host.process import Completed, kill_group, run
from swarm.host.restic import Restic
from swarm.specs.storage.backup_sets import as_tags, set_of
from swarm.v1.control_pb2 import BackupRepository
from swarm.v1.types_pb2 import BackupSet

from agent.network.kernel import namespaces
from tests.support import s3
from tests.support.volumes.restic import DAY, SECRET, FaultyS3, content, faulty, restic, target, version

__all__ = ["content", "faulty", "target", "version"]

pytestmark = pytest.mark.slow


@pytest.fixture
def offline(tmp_path: Path) -> Iterator[None]:
    """Runs the test in a network namespace that has only loopback."""
    host = namespaces.current_namespace()
    try:
        namespaces.create(tmp_path / "namespace")
        subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
        yield
    finally:
        namespaces.enter(host)
        os.close(host)
        namespaces.delete(tmp_path / "namespace")


@pytest.fixture
def bucket(offline: None, tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """A bucket of a real server. It does not exist yet."""
    with s3.serving(tmp_path_factory.mktemp("s3"), "127.0.0.1") as server:
        yield f"{server}/vault"


@pytest.mark.parametrize(("status", "has_backups"), [(403, False), (400, False), (404, True)])
async def test_a_fault_of_s3_never_creates_a_repository(faulty: FaultyS3, status: int, has_backups: bool) -> None:
    faulty.status = status
    with pytest.raises(FailedPrecondition):
        await restic(faulty.target, has_backups=has_backups).prepare()
    assert not faulty.written


@pytest.mark.root
async def test_a_backup_goes_to_a_new_bucket_and_comes_back(bucket: str, content: Path, tmp_path: Path) -> None:
    with pytest.raises(FailedPrecondition, match="earlier backups is missing"):
        await restic(bucket, has_backups=True).prepare()
    await restic(bucket).prepare()
    (content / "day").write_text("monday")
    made = await restic(bucket).back_up(content, DAY)
    wrong_key = f"RESTIC_PASSWORD=a\n{s3.KEYS.replace('umbrellas', 'wrong')}"
    with pytest.raises(FailedPrecondition, match=r"vault: unable to open config file: .*signature"):
        await restic(bucket, secret=wrong_key).prepare()
    assert await restic(bucket).backups() == [made]
    await restic(bucket).restore(made.id, tmp_path / "back")
    assert (tmp_path / "back/content/day").read_text() == "monday"


@pytest.mark.root
async def test_the_volumes_of_a_set_begin_in_a_new_bucket_at_once(bucket: str) -> None:
    for number in range(3):
        await asyncio.gather(*(restic(f"{bucket}{number}", volume=name).prepare() for name in "abc"))
        assert [await restic(f"{bucket}{number}", volume=name).backups() for name in "abc"] == [[], [], []]


@pytest.mark.root
async def test_the_retention_spares_the_backups_of_another_swarm(bucket: str, tmp_path: Path) -> None:
    await restic(bucket).prepare()
    for day, cluster_id in enumerate(("theirs", "ours", "ours"), start=1):
        (tmp_path / f"day{day}").write_text(str(day))
        await restic(bucket, cluster_id=cluster_id).back_up(tmp_path / f"day{day}", day * DAY)
    await restic(bucket).remove_old()
    assert [each.contents_at.seconds for each in await restic(bucket).backups()] == [DAY, 3 * DAY]
    with pytest.raises(FailedPrecondition, match=r"vault: wrong password.*put the earlier RESTIC_PASSWORD back"):
        await restic(bucket, secret=f"RESTIC_PASSWORD=b\n{s3.KEYS}").prepare()


@pytest.mark.root
async def test_a_server_that_is_down_is_named_as_the_reason(offline: None) -> None:
    with pytest.raises(FailedPrecondition, match="connection refused"):
        await restic(f"s3:http://127.0.0.1:{s3.PORT}/vault").backups()


async def test_an_error_of_a_listing_is_plain_text(target: Path) -> None:
    with pytest.raises(FailedPrecondition, match=r"my target: [\w :]*unable to open config file: .* or directory$"):
        await restic(target).backups()


async def test_a_repository_that_lost_its_config_gets_no_new_key(target: Path) -> None:
    (target / "volumes/data/keys").mkdir(parents=True)
    (target / "volumes/data/keys/0a").touch()
    with pytest.raises(FailedPrecondition, match="earlier backups is missing"):
        await restic(target).prepare()


async def test_no_backup_goes_to_a_bare_mount_point(
    target: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with pytest.raises(FailedPrecondition, match="earlier backups is missing; mount it"):
        await restic(target, has_backups=True).prepare()
    escaped = str(target).replace(" ", r"\040")
    (tmp_path / "fstab").write_text(f"/dev/made-up {escaped} ext4 defaults 0 0\n/dev/other none swap sw 0 0\n")
    monkeypatch.setenv("LIBMOUNT_FSTAB", str(tmp_path / "fstab"))
    (target / "below").mkdir()
    for place in (target, target / "below"):
        with pytest.raises(FailedPrecondition, match="nothing is mounted there"):
            await restic(place).prepare()
    assert [path.name for path in target.rglob("*")] == ["below"]


async def test_a_restore_keeps_holes_link_targets_and_times(target: Path, content: Path, tmp_path: Path) -> None:
    with (content / "image").open("wb") as image:
        image.seek(20_000_000)
        image.write(b"end")
    targets = {"latin": os.fsdecode(b"caf\xe9"), "utf-8": "café", "plain": "image"}
    for name, leads_to in targets.items():
        (content / name).symlink_to(leads_to)
    await restic(target).prepare()
    made = await restic(target).back_up(content, 1000.0, tags=["one=1", "two"])
    assert await restic(target).backups() == [made] and made.tags == ["one=1", "two"]
    await restic(target).restore(made.id, tmp_path / "back")
    (back,) = (tmp_path / "back").iterdir()
    assert {name: str((back / name).readlink()) for name in targets} == targets
    assert (back / "image").read_bytes() == (content / "image").read_bytes()
    assert (back / "image").stat().st_blocks < 2000
    for name in (".", "image", *targets):
        assert (back / name).lstat().st_mtime_ns == (content / name).lstat().st_mtime_ns


@pytest.mark.root
async def test_a_restore_that_does_not_fit_fails(target: Path, content: Path, tmp_path: Path) -> None:
    (content / "table").write_bytes(os.urandom(2_000_000))
    await restic(target).prepare()
    made = await restic(target).back_up(content, 1000.0)
    await run(["mount", "--mkdir", "-t", "tmpfs", "-o", "size=1m", "small", tmp_path / "back"])
    try:
        with pytest.raises(FailedPrecondition, match="no space left"):
            await restic(target).restore(made.id, tmp_path / "back")
    finally:
        await run(["umount", tmp_path / "back"])


@pytest.mark.root
async def test_the_lock_of_a_lost_host_fails_no_backup(target: Path, content: Path) -> None:
    await restic(target).prepare()
    line = 'echo other > /proc/sys/kernel/hostname && exec restic --quiet --no-cache -r "$0" backup --stdin'
    repository = target / "volumes/data"
    other = await asyncio.create_subprocess_exec(
        *("unshare", "--uts", "sh", "-c", line, repository),
        stdin=asyncio.subprocess.PIPE,
        env={**os.environ, "RESTIC_PASSWORD": "a"},
        start_new_session=True,
    )
    try:
        async with asyncio.timeout(60):
            while not any(len(lock.name) == 64 for lock in repository.glob("locks/*")):  # noqa: ASYNC110
                await asyncio.sleep(0.05)
    finally:
        await kill_group(other)
    await restic(target).prepare()
    made = await restic(target).back_up(content, 1000.0)
    await restic(target).remove_old()
    assert await restic(target).backups() == [made]


async def test_a_partial_backup_does_not_displace_a_complete_set(tmp_path: Path) -> None:
    complete, partial = (BackupSet(at=timestamp(DAY + hour * 3600), volumes=["data"]) for hour in (1, 2))
    request = BackupRepository(plan={"target": str(tmp_path), "keep_daily": 1}, volume="data", secret=SECRET.encode())
    request.cluster_id = "ours"
    request.kept_sets.append(complete)
    repository, content = Restic(request), tmp_path / "scratch" / "content"
    content.mkdir(parents=True)
    await repository.prepare()
    for label in (BackupSet(at=timestamp(DAY), volumes=["data"]), complete, partial):
        await repository.back_up(content, label.at.seconds, as_tags(label))
    await repository.remove_old()
    assert list(map(set_of, await repository.backups()))[-2:] == [complete, partial]


async def test_the_retention_removes_nothing_during_a_restore(
    target: Path, content: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (content / "table").write_bytes(os.urandom(2_000_000))
    await restic(target).prepare()
    good = await restic(target).back_up(content, DAY)
    (content / "table").write_text("damaged")
    damaged = await restic(target).back_up(content, 2 * DAY)

    async def slowly(command: list[str], **options: Any) -> Completed:
        return await run(["restic", "--limit-download=1", *command[1:]] if good.id in command else command, **options)

    monkeypatch.setattr("swarm.host.restic.run", slowly)
    restoring = asyncio.create_task(restic(target).restore(good.id, tmp_path / "back"))
    try:
        async with asyncio.timeout(120):
            while not (tmp_path / "back/content").exists():  # noqa: ASYNC110
                await asyncio.sleep(0.05)
        await restic(target).remove_old()
        assert not restoring.done()
        assert await restic(target).backups() == [good, damaged]
    finally:
        await cancel_and_wait(restoring)
    await restic(target).prepare()
    await restic(target).remove_old()
    assert await restic(target).backups() == [damaged]


@pytest.mark.root
async def test_a_restore_reads_a_repository_that_it_cannot_lock(target: Path, content: Path, tmp_path: Path) -> None:
    (content / "day").write_text("monday")
    await restic(target).prepare()
    made = await restic(target).back_up(content, DAY)
    await run(["mount", "--bind", "-o", "ro", target, target])
    try:
        await restic(target).restore(made.id, tmp_path / "back")
    finally:
        await run(["umount", target])
    assert (tmp_path / "back/content/day").read_text() == "monday"


async def test_a_restore_does_not_wait_for_an_exclusive_lock(target: Path, content: Path, tmp_path: Path) -> None:
    (content / "table").write_bytes(data := os.urandom(2_000_000))
    await restic(target).prepare()
    made, repository = await restic(target).back_up(content, DAY), target / "volumes/data"
    line = "restic", "--no-cache", "--limit-download=1", "-r", repository, "check", "--read-data"
    checking = asyncio.create_task(run(line, env={"RESTIC_PASSWORD": "a"}, timeout=600))
    try:
        async with asyncio.timeout(120):
            while not any(len(lock.name) == 64 for lock in repository.glob("locks/*")):  # noqa: ASYNC110
                await asyncio.sleep(0.05)
        await restic(target).restore(made.id, tmp_path / "back")
        assert not checking.done()
    finally:
        await cancel_and_wait(checking)
    assert (tmp_path / "back/content/table").read_bytes() == data
