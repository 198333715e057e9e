"""The *workspace* of a stack's Git repository: the file system in which its sandboxes keep the Git data and the checkout.

The workspace is an ext4 in a sparse file, so the kernel enforces its size; most hosts have no project quotas. The file has
no name, and is mounted only in a mount namespace of its own. So nothing of a repository outlasts the manager. A host
without loop devices or `mkfs.ext4` gets a tmpfs instead.
"""

import asyncio
import os
import tempfile
import threading
from pathlib import Path

from swarm.basics.errors import ResourceExhausted
from swarm.host.process import kill_group, start_helper
from swarm.host.python import python

from orchestrator.features.delivery.sources.confined import limits
from orchestrator.features.delivery.sources.container import HOST_PATH, WORKSPACE_ON_HOST

TIMEOUT = 60.0  # seconds to create one
_BLOCK = 512  # bytes; the unit of `st_blocks`
_MOUNTING = Path(__file__).with_name("confined") / "mounting.py"


class SourceWorkspace:
    """The file system for the Git data and the checkout of one repository.

    It is empty until `ensure_mounted` is called. `image` is the descriptor of the sparse file."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self.image = _unnamed_file(directory)
        self.namespace: int | None = None  # a descriptor
        self.has_checkout = False  # that waits for its deployment

    @property
    def bytes_on_disk(self) -> int:
        """The disk space that the workspace uses. 0 if it is empty or in memory."""
        return os.fstat(self.image).st_blocks * _BLOCK

    @property
    def written_at(self) -> int:
        return os.fstat(self.image).st_mtime_ns

    async def ensure_mounted(self) -> int:
        """Creates and mounts the file system if there is none, and returns the descriptor of its mount namespace.

        Raises ResourceExhausted if that fails or times out."""
        try:
            return await self._create_and_mount() if self.namespace is None else self.namespace
        except OSError as error:
            reason = error.strerror or str(error) or "its disk does not answer"
            raise ResourceExhausted(f"the leader cannot create a file system for the checkout: {reason}") from error

    async def _create_and_mount(self) -> int:
        words = (_MOUNTING, self.image, WORKSPACE_ON_HOST, limits.USER, limits.MAX_FILE_BYTES, limits.MAX_FILES)
        process = await start_helper(
            *("unshare", "--mount", "--propagation=slave", *python("-I", "-S", *map(str, words))),
            stdin=asyncio.subprocess.PIPE,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.STDOUT,
            env={"PATH": HOST_PATH},
            cwd="/",
            pass_fds=(self.image,),
            start_new_session=True,
        )
        try:
            assert process.stdout is not None
            async with asyncio.timeout(TIMEOUT):
                answer = (await process.stdout.readline()).decode(errors="replace").strip()
            if answer != "ready":
                raise OSError(answer or "the process that mounts it was killed")
            self.namespace = os.open(f"/proc/{process.pid}/ns/mnt", os.O_RDONLY)
            return self.namespace
        finally:
            await kill_group(process)

    def clear(self) -> None:
        image = _unnamed_file(self._directory)  # the kernel still writes to the old one while it unmounts
        self.close()
        self.image, self.namespace, self.has_checkout = image, None, False

    def close(self) -> None:
        os.close(self.image)
        if self.namespace is not None:  # closing it unmounts, and so waits for the disk
            threading.Thread(target=os.close, args=(self.namespace,)).start()


def _unnamed_file(directory: Path) -> int:
    with tempfile.TemporaryFile(dir=directory) as file:
        return os.dup(file.fileno())
