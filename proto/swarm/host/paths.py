"""Asks whether a path exists, without taking an error of the disk for a no."""

from __future__ import annotations

import errno
from pathlib import Path

_MISSING = (errno.ENOENT, errno.ENOTDIR, errno.ELOOP)


def exists(path: Path) -> bool:
    """Whether the file exists.

    Raises OSError if that is unknown. From Python 3.14 on, `Path.exists` says False then, so data could count as gone."""
    try:
        path.stat()
    except OSError as error:
        if error.errno not in _MISSING:
            raise
        return False
    except ValueError:  # no path has a zero byte
        return False
    return True
