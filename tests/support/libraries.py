"""A shared library that a test can update under a running process."""

import re
import shutil
from pathlib import Path


def preloadable(directory: Path) -> Path:
    """A copy of libm for LD_PRELOAD. Another call replaces it, as dpkg would."""
    (original,) = set(re.findall(r"/\S+/libm\.so\.6", Path("/proc/self/maps").read_text()))
    return Path(shutil.copy(original, directory / "new")).replace(directory / "updated.so")
