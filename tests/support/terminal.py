"""Runs commands as a user at a terminal does."""

import fcntl
import os
import pty
import select
import struct
import termios
import time


class Terminal:
    """A command in a terminal of its own."""

    def __init__(self, *words: str) -> None:
        self.pid, self._terminal = pty.fork()
        if self.pid == 0:
            os.execv(words[0], words)
        self.resize(24, 80)
        self.shown = b""

    def resize(self, rows: int, columns: int) -> None:
        fcntl.ioctl(self._terminal, termios.TIOCSWINSZ, struct.pack("HHHH", rows, columns, 0, 0))

    def is_raw(self) -> bool:
        return not termios.tcgetattr(self._terminal)[3] & termios.ICANON

    def type(self, keys: bytes) -> None:
        os.write(self._terminal, keys)

    def until(self, text: bytes, seconds: float = 60.0) -> bytes:
        """What was shown since the last call, with `text` in it."""
        deadline = time.monotonic() + seconds
        while text not in self.shown:
            assert select.select([self._terminal], (), (), max(0.0, deadline - time.monotonic()))[0], self.shown
            self.shown += os.read(self._terminal, 1 << 16)
        found, self.shown = self.shown, b""
        return found

    def exit_code(self) -> int:
        try:
            while select.select([self._terminal], (), (), 60)[0]:
                self.shown += os.read(self._terminal, 1 << 16)
        except OSError:  # it has exited
            pass
        _, status = os.waitpid(self.pid, 0)
        os.close(self._terminal)
        return os.waitstatus_to_exitcode(status)
