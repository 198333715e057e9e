"""The programs with which agents copy volumes: rsync, and the helpers that list, link and sync files.

Rounds, captures, sets and the receiver's store are real. A pass sends each file whole, so no file counts as large or unchanged.
`tests/integration` has the real programs.
"""

import asyncio
import os
import pickle
import shutil
from contextlib import asynccontextmanager, nullcontext
from pathlib import Path

from swarm.basics.errors import Conflict, InternalError
from swarm.host import durable, process

from agent.host import disk
from agent.volumes import file_lists, listing
from agent.volumes.replication import capture, patching, rsync

STEP = (0.01, 0.6)  # seconds for a program


def files_in(path):
    return {str(each.relative_to(path)): each.read_bytes() for each in sorted(path.rglob("*")) if each.is_file()}


class Sender:
    """As `rsync.RsyncProcess`. Its one message has all files."""

    def __init__(self, step, source):
        self._step, self._source, self._has_sent = step, source, False

    async def read(self):
        await self._step()
        had_sent, self._has_sent = self._has_sent, True
        return b"" if had_sent else pickle.dumps(files_in(self._source))

    async def wait(self, accepted=()):
        return 0

    def close(self):
        """It reads nothing from the receiver."""


class Receiver:
    """As `rsync.RsyncProcess`."""

    def __init__(self, step, target, is_partial):
        self._step, self._target, self._is_partial = step, target, is_partial
        self._has_received, self._exited = False, asyncio.Event()
        self.close = self._exited.set

    async def write(self, data):
        await self._step()
        files = pickle.loads(data)
        for name in files if self._is_partial else files_in(self._target):
            (self._target / name).unlink(missing_ok=True)  # the complete copy has a hard link to it
        for name, content in files.items():
            (self._target / name).parent.mkdir(parents=True, exist_ok=True)
            (self._target / name).write_bytes(content)
        self._has_received = True
        self._exited.set()

    async def read(self):
        await self._exited.wait()
        return b""

    async def wait(self, accepted=()):
        if not self._has_received:
            raise InternalError("rsync: connection unexpectedly closed")
        return 0


def programs(rng):
    """Yields functions of the product, each with its stand-in."""

    async def step():
        await asyncio.sleep(rng.uniform(*STEP))

    async def run(words, run=process.run, **options):
        match words:
            case ["find", *_]:
                pass  # it looks for large files, or counts blocks
            case _:
                return await run(words, **options)
        return process.Completed(tuple(words), 0, b"", b"")

    async def link_tree(source, target, *, timeout):
        shutil.copytree(source, target, copy_function=os.link, dirs_exist_ok=True)

    async def sync_file_system(path):
        await step()

    async def apply_patches(copies, volume, target, patches):
        async for patch in patches:
            raise AssertionError(f"the small file {patch.path} has a patch")
            yield

    yield rsync.sender, lambda source, **options: nullcontext(Sender(step, source))
    yield rsync.receiver, lambda target, *, huge, partial: nullcontext(Receiver(step, target, partial))
    yield process.run, run
    yield disk.link_tree, link_tree
    yield durable.sync_file_system, sync_file_system
    yield patching.apply_patches, apply_patches
    yield from _lists(step)


def _lists(step):
    async def settle(source, clock, limits):
        """No file is settled, because the kernel stamps files with the real time."""
        await step()
        return listing.SettledFiles()

    async def write_list(source, settled, file):
        listing.main("list", str(source), str(file.fileno()), str(settled.before))

    @asynccontextmanager
    async def comparing(source, file):
        async def changed():
            await step()
            return _paths_in(file)

        yield changed

    async def take_list(new, last, trees):
        new.rename(last)

    async def match_list(path, tree):
        with path.open("rb") as file:
            listed = {tree / os.fsdecode(each) for each in _paths_in(file)}
        if not all(map(Path.exists, listed)):
            raise Conflict("the copy lacks a file")
        for each in {tree / name for name in files_in(tree)} - listed:
            each.unlink()

    yield capture.sync_running_writes, settle
    yield file_lists.write_list, write_list
    yield file_lists.change_detector, comparing
    yield file_lists.mark_changed_files_and_replace_list, take_list
    yield file_lists.prune_and_verify_tree, match_list


def _paths_in(file):
    return [each.split(b" ", 2)[2] for each in listing.read_records(file.fileno())]
