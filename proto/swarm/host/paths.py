"""Asks whether a path exists, without taking an error of the disk for a no.

The methods of `Path` say False for every error. Data could then count as gone, and be replaced or removed.
These functions raise OSError if the answer is unknown.
"""

import errno
import stat
from pathlib import Path

_MISSING = (errno.ENOENT, errno.ENOTDIR, errno.ELOOP)


def exists(path: Path) -> bool:
    return _mode(path) is not None


def is_dir(path: Path) -> bool:
    return stat.S_ISDIR(_mode(path) or 0)


def is_file(path: Path) -> bool:
    return stat.S_ISREG(_mode(path) or 0)


def _mode(path: Path) -> int | None:
    """Returns the mode of the file that the path leads to, or None if there is none."""
    try:
        return path.stat().st_mode
    except OSError as error:
        if error.errno not in _MISSING:
            raise
        return None
    except ValueError:  # no path has a zero byte
        return None
