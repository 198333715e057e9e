"""Archives that are made to do harm are read by a real process: nothing is written outside, and the reading ends."""

import gzip
import subprocess
import sys
import tarfile
from collections.abc import Callable
from pathlib import Path

import pytest
from swarm.basics.errors import InvalidArgument, SwarmError

from agent.images import confined
from tests.support.hostile_archives import OUTSIDE, Member, tar

pytestmark = pytest.mark.root


@pytest.mark.parametrize("members", OUTSIDE)
async def test_nothing_is_written_outside_of_a_context(members: Callable[[str], list[Member]], tmp_path: Path) -> None:
    outside, context, archive = tmp_path / "outside", tmp_path / "context", tmp_path / "context.tar"
    outside.mkdir()
    outside.chmod(0o777)
    context.mkdir()
    (outside / "kept").write_text("as it was")
    archive.write_bytes(tar(members(str(outside))))
    with pytest.raises(InvalidArgument, match="the build context"):
        await confined.unpack_context(archive, context)
    assert [path.name for path in outside.iterdir()] == ["kept"]
    assert (outside / "kept").read_text() == "as it was"
    assert not {"disk", "memory"} & {path.name for path in (context / "context").iterdir()}


def test_no_module_is_imported_from_the_entered_directory(tmp_path: Path) -> None:
    (tmp_path / "planted.py").write_text("print('ran')")
    program = f"""
import sys
from agent.images import confined
lazy import planted
sys.path.append("/")
confined.enter({{"directory": "{tmp_path}", "cpu_seconds": 60, "memory_bytes": 1 << 30}})
try:
    planted.__name__
except ImportError:
    print("refused")
"""
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=60, check=True)
    assert done.stdout == "refused\n"


def long_name() -> bytes:
    """Few bytes that unpack to a name of 200 MiB."""
    entry = tarfile.TarInfo("name")
    entry.type, entry.size = tarfile.GNUTYPE_LONGNAME, 200 << 20
    return gzip.compress(entry.tobuf() + bytes(entry.size), 1)


def large_file() -> bytes:
    """Says that it holds a file of 1 TiB."""
    entry = tarfile.TarInfo("zeros")
    entry.size = 1 << 40
    return entry.tobuf(tarfile.GNU_FORMAT) + bytes(1 << 20)


def deep() -> bytes:
    return tar([("a/" * 2000 + "file", tarfile.REGTYPE, "")])


@pytest.mark.slow
@pytest.mark.parametrize(("made", "read"), [(long_name, "context"), (long_name, "images"), (long_name, "root")])
async def test_an_archive_that_stalls_its_reader_is_given_up(
    made: Callable[[], bytes], read: str, tmp_path: Path
) -> None:
    limits = confined.Limits(cpu_seconds=1, cpu_seconds_per_mib=0, memory_bytes=150 << 20)
    archive, context = tmp_path / "sent.tar", tmp_path / "context"
    context.mkdir()
    archive.write_bytes(made())
    with pytest.raises(InvalidArgument, match="damaged or hostile"):
        if read == "context":
            await confined.unpack_context(archive, context, limits)
        elif read == "images":
            await confined.list_images(archive, tmp_path, limits)
        else:
            await confined.root_as_layer(archive, context, limits)


@pytest.mark.parametrize(("made", "sentence"), [(large_file, "MiB; exclude unneeded"), (deep, "levels of directories")])
async def test_a_context_that_would_fill_the_disk_is_refused(
    made: Callable[[], bytes], sentence: str, tmp_path: Path
) -> None:
    archive, context = tmp_path / "context.tar", tmp_path / "context"
    context.mkdir()
    archive.write_bytes(made())
    with pytest.raises(SwarmError, match=sentence):
        await confined.unpack_context(archive, context)
    assert [path for path in context.rglob("*") if path.is_file()] == []


async def test_an_honest_context_is_unpacked_as_it_was_packed(tmp_path: Path) -> None:
    archive, context = tmp_path / "context.tar", tmp_path / "context"
    context.mkdir()
    members: list[Member] = [
        ("./", tarfile.DIRTYPE, ""),
        ("bin/run", tarfile.REGTYPE, ""),
        ("bin/same", tarfile.LNKTYPE, "bin/run"),
        ("run", tarfile.SYMTYPE, "bin/run"),
    ]
    archive.write_bytes(gzip.compress(tar(members, b"#!/bin/sh")))
    context = await confined.unpack_context(archive, context)
    assert (context / "run").readlink() == Path("bin/run") and (context / "run").read_bytes() == b"#!/bin/sh"
    assert (context / "bin/run").stat().st_mode & 0o777 == 0o755
    assert (context / "bin/run").samefile(context / "bin/same")
