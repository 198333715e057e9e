"""Reads and limits the memory of the cgroup that holds all containers, on version 1 and 2."""

import re

from agent.host.kernel_files import KernelFiles
from agent.runtime import cgroups

_NO_LIMIT = 1 << 62  # version 1 shows a number above this
_CACHED_1, _CACHED_2 = (re.compile(rf"{prefix}(?:in)?active_file (\d+)") for prefix in ("total_", ""))


class ParentMemory:
    """A cgroup that does not exist yet has no limit and uses nothing. Methods that write raise OSError."""

    def __init__(self, host: cgroups.Hierarchies, parent: str) -> None:
        self._host, self._parent = host, parent
        self.is_supported = "memory" not in cgroups.missing_controllers(host)
        group = cgroups.group_of(host, "memory", parent, "") if self.is_supported else None
        self._files = KernelFiles(group) if group else None
        self._limit_file = "memory.max" if host.version_2_only else "memory.limit_in_bytes"

    def _read(self, file: str) -> str:
        return self._files.read(file) if self._files else ""

    def _number(self, file: str) -> int | None:
        text = self._read(file).strip()
        return int(text) if text.isdigit() and int(text) < _NO_LIMIT else None

    def _write(self, file: str, value: int | str) -> None:
        if (group := cgroups.provide(self._host, "memory", self._parent, "")) is not None:
            (group / file).write_text(str(value))

    def limit(self) -> int | None:
        return self._number(self._limit_file)

    def set_limit(self, size: int | None) -> None:
        self._write(self._limit_file, size or ("max" if self._host.version_2_only else -1))

    def used(self, exact_above: int = 0) -> int:
        """The bytes that the cgroup uses, without the cached files, which the kernel can drop.

        They are costly to count, so a result of at most `exact_above` may include them."""
        file, pattern = (
            ("memory.current", _CACHED_2) if self._host.version_2_only else ("memory.usage_in_bytes", _CACHED_1)
        )
        if (charged := self._number(file) or 0) <= exact_above:
            return charged
        return max(0, charged - sum(map(int, pattern.findall(self._read("memory.stat")))))

    def protect(self, size: int) -> None:
        """Sets `memory.low` of the containers' parent cgroup.

        On version 2, a container's `memory.low` holds against the host's programs only as far as its parent's does."""
        size = size >> 20 << 20  # the kernel rounds to pages
        if self._host.version_2_only and (self._number("memory.low") or 0) != size:
            self._write("memory.low", size)
