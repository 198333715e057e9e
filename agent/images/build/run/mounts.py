"""Turns the `--mount` options of a `RUN` step into mounts of its container."""

import asyncio
import os
from collections.abc import Mapping
from contextlib import AsyncExitStack
from pathlib import Path

from swarm.basics.errors import InvalidArgument, NotFound
from swarm.host import durable

from agent.images.build import graph
from agent.images.build.cache import BuildCache, CacheEntry
from agent.images.build.client import BuildClient
from agent.images.build.files import roots
from agent.images.build.keys import mount_key
from agent.images.build.retention import CACHE_MOUNT
from agent.images.build.sources import BuildSources
from agent.images.storage.rootfs import copy_tree
from agent.runtime.interface import BindMount, TmpfsMount


class RunMounts:
    """The mounts of one build."""

    def __init__(self, cache: BuildCache, sources: BuildSources, client: BuildClient) -> None:
        self._cache = cache
        self._sources = sources
        self._client = client

    async def prepare(
        self, run: graph.Run, digests: Mapping[graph.Mount, str], memory: Path, stack: AsyncExitStack
    ) -> tuple[list[BindMount | TmpfsMount], dict[str, str]]:
        """Returns the mounts and further variables. They are valid until `stack` ends.

        `digests` has the digest of the files of each mount with a tree. Secrets are written to `memory`."""
        mounts = await self._cache_mounts(run, digests, stack)
        variables: dict[str, str] = {}
        for number, mount in enumerate(run.mounts):
            source = None
            match mount:
                case graph.TmpfsMount():
                    mounts.append(TmpfsMount(mount.target, mount.size_bytes, executable=True))
                case graph.BindMount():
                    root = await stack.enter_async_context(self._sources.mounted(mount.tree, writable=mount.writable))
                    path = await asyncio.to_thread(roots.resolve, root, mount.path)
                    mounts.append(_bind(path, mount.target, read_only=not mount.writable))
                case graph.SecretMount():
                    source = await self._secret(mount, memory / f"secret-{number}", variables)
                case graph.SshMount():
                    source = await stack.enter_async_context(self._client.ssh_agent(mount.id))
                    if source is None and mount.required:
                        raise NotFound(f'the SSH agent "{mount.id}" is required; pass it with --ssh {mount.id}')
                    if source and not any(pair.startswith("SSH_AUTH_SOCK=") for pair in run.environment):
                        variables.setdefault("SSH_AUTH_SOCK", mount.target)
            if source is not None and isinstance(mount, graph.SecretMount | graph.SshMount):
                _set_access(source, mount)
                mounts.append(_bind(source, mount.target, read_only=True))
        return mounts, variables

    async def _secret(self, mount: graph.SecretMount, file: Path, variables: dict[str, str]) -> Path | None:
        """Returns the file to mount, if there is one."""
        value = await self._client.secret(mount.id)
        if value is None:
            if mount.required:
                raise NotFound(f'the secret "{mount.id}" is required; pass it with --secret id={mount.id},src=FILE')
            return None
        if mount.variable:
            try:
                variables[mount.variable] = value.decode()
            except UnicodeDecodeError:
                variables[mount.variable] = "\0"
            if "\0" in variables[mount.variable]:
                raise InvalidArgument(f'the secret "{mount.id}" is not text, so it cannot be a variable; mount it')
        if not mount.target:
            return None
        file.write_bytes(value)
        return file

    async def _cache_mounts(
        self, run: graph.Run, digests: Mapping[graph.Mount, str], stack: AsyncExitStack
    ) -> list[BindMount | TmpfsMount]:
        keys = {one: mount_key(one, digests.get(one, "")) for one in run.mounts if isinstance(one, graph.CacheMount)}
        # All steps take their locks in the same order, so that no two wait for each other.
        for key in sorted({key for mount, key in keys.items() if mount.sharing == "locked"}):
            await stack.enter_async_context(self._cache.lock(f"locked {key}"))
        entries: dict[str, CacheEntry] = {}
        for mount, key in keys.items():
            if key not in entries:
                entries[key] = await self._cache_entry(mount, key)
                stack.callback(self._cache.release, [entries[key]])
                await asyncio.to_thread(durable.sync, entries[key].directory)
        return [_bind(entries[key].files, mount.target, read_only=mount.read_only) for mount, key in keys.items()]

    async def _cache_entry(self, mount: graph.CacheMount, key: str) -> CacheEntry:
        async with self._cache.lock(key):
            if entry := self._cache.take(key, unused=mount.sharing == "private"):
                return entry
            async with self._cache.new(CACHE_MOUNT, key, f"cache mount {mount.id}") as entry:
                if mount.tree is None:
                    _set_access(entry.files, mount)
                else:
                    async with self._sources.mounted(mount.tree) as root:
                        await copy_tree(await asyncio.to_thread(roots.resolve, root, mount.path), entry.files)
            return entry


def _bind(source: Path, target: str, *, read_only: bool) -> BindMount:
    return BindMount(source.absolute(), target, read_only=read_only, recursive=False)


def _set_access(path: Path, mount: graph.CacheMount | graph.SecretMount | graph.SshMount) -> None:
    os.chown(path, mount.uid, mount.gid)
    path.chmod(mount.mode)
