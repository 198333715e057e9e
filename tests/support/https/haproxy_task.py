"""HAProxy in the place of a task, because it speaks HTTP/1.1 and h2c."""

import socket
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path


@contextmanager
def haproxy_task(directory: Path, configuration: str) -> Iterator[int]:
    """Yields its port on loopback. The configuration must bind `fd@0`."""
    (directory / "task.cfg").write_text(configuration)
    with (
        socket.create_server(("127.0.0.1", 0)) as listener,
        subprocess.Popen(["haproxy", "-f", directory / "task.cfg"], stdin=listener) as process,
    ):
        try:
            yield listener.getsockname()[1]
        finally:
            process.kill()
