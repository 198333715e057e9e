"""How conmon, the monitor of a container, exchanges the container's standard streams with its clients.

It serves a socket of packets. The first byte of a packet says where the container wrote the rest. What clients send goes to the
standard input as it is. A FIFO takes the size of the terminal.

This module imports little, because each attached client has a process of its own (`agent.exec.holder`).
"""

from __future__ import annotations

import os

STDOUT, STDERR = 2, 3  # the first byte of a packet
PACKET_BYTES = 1 << 16  # more than conmon sends at once
INPUT_BYTES = 1 << 15  # conmon cuts longer packets off


def write_size(control: str | os.PathLike[str], rows: int, columns: int) -> None:
    """Sets the size of a container's terminal. Raises OSError if the container does not run."""
    descriptor = os.open(control, os.O_WRONLY | os.O_NONBLOCK)
    try:
        os.write(descriptor, f"1 {rows} {columns}\n".encode())
    finally:
        os.close(descriptor)
