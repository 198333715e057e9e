"""`python mounting.py IMAGE PLACE USER BYTES FILES` mounts an empty file system for a Git checkout at PLACE.

IMAGE is the descriptor of the file that backs the file system. If that file cannot be mounted, a tmpfs is used. USER owns the
directories `files` and `cache`. BYTES limits the size, and FILES limits the number of files on a tmpfs.

`unshare` starts this program in a new mount namespace. The program prints `ready` or an error, and after `ready` keeps the
namespace alive until its input ends.
"""

import os
import subprocess
import sys
from pathlib import Path

_OVERHEAD = 1.125  # ext4 needs room for its inodes
_FORMAT = "mkfs.ext4 -q -T default -b 4096 -i 4096 -I 256 -m 0 -O ^has_journal,^resize_inode"
_EXT4_OPTIONS = "loop,nosuid,nodev,noatime,nobarrier,noinit_itable,discard,errors=remount-ro"


def _run(*command: str | Path, files: tuple[int, ...] = ()) -> None:
    done = subprocess.run(
        command, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False, pass_fds=files
    )
    if done.returncode:
        raise OSError(" ".join(done.stderr.split()))


def _format_and_mount_image(image: int, place: Path, size: int) -> None:
    path = f"/proc/self/fd/{image}"
    os.ftruncate(image, int(size * _OVERHEAD))
    _run(*_FORMAT.split(), path, files=(image,))
    _run("mount", "--no-mtab", "--no-canonicalize", "-t", "ext4", "-o", _EXT4_OPTIONS, path, place, files=(image,))


def main(image: int, place: Path, user: int, size: int, most_files: int) -> None:
    try:
        _format_and_mount_image(image, place, size)
    except OSError:
        os.ftruncate(image, 0)
        options = f"nosuid,nodev,mode=755,size={size},nr_inodes={most_files}"
        _run("mount", "--no-mtab", "-t", "tmpfs", "-o", options, "workspace", place)
    # Only root may write to the top directory.
    # Otherwise a poll could replace `files` with a link, which the next sandbox would mount.
    os.umask(0o022)
    for name in ("files", "cache"):
        (place / name).mkdir()
        os.chown(place / name, user, user)
    os.write(sys.stdout.fileno(), b"ready\n")
    sys.stdin.read()


if __name__ == "__main__":
    try:
        main(int(sys.argv[1]), Path(sys.argv[2]), *map(int, sys.argv[3:]))
    except OSError as error:
        sys.exit(error.strerror or str(error))
