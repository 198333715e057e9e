"""Tells one boot of a host from the next. Files that were never synced can be trusted only within a boot."""

import secrets
from contextlib import suppress
from pathlib import Path


def kernel_boot_id() -> str:
    return Path("/proc/sys/kernel/random/boot_id").read_text().strip()


def boot_id(run: Path) -> str:
    """A host in a container or a lab boots without a new kernel, but with an empty `run` directory. So a part of the id is
    stored there. If that fails, each call returns another id."""
    path, own = run / "boot-id", secrets.token_hex(8)
    with suppress(OSError):
        if not path.exists():
            run.mkdir(parents=True, exist_ok=True)
            path.write_text(own)
        own = path.read_text() or own
    return f"{kernel_boot_id()}-{own}"
