"""Runs nftables commands in the calling thread's namespace, through libnftables.

Each call is one transaction. A context belongs to the namespace in which it was opened, even after the thread leaves,
and keeps that namespace alive. The library has global state, so only one call runs at a time.

Closing a context takes 10–20 ms, because the kernel then finishes the transaction. An open context uses half a
megabyte. Separate threads therefore close the contexts, and the number of open contexts is limited.

Closing also frees the library's global cache of interface names, and crashes a call that is using it. So such calls, which list
rules or name an interface by `iif` or `oif`, wait until no context is closing.

The library calls select(2), and aborts the process if its socket has a descriptor of 1024 or more. So a process with that
many open files runs the `nft` binary instead, which is slower.
"""

import contextlib
import ctypes
import functools
import os
import re
import socket
import subprocess
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

from swarm.basics.errors import FailedPrecondition, InternalError

from agent.network.kernel import namespaces
from agent.network.kernel.ruleset import NftTable, removal

LIBRARY = "libnftables.so.1"
MAX_ERROR_LENGTH = 400
MAX_DESCRIPTOR = 1000  # leaves room for files that other threads open meanwhile
BINARY_TIMEOUT = 120.0  # seconds

_USES_INTERFACE_CACHE = re.compile(rb"\b(list|iif|oif)\b")

_lock = threading.Lock()
_closing: set[int] = set()  # the threads that are closing a context; none begins during a call
_has_closed = threading.Condition()


@functools.cache
def _library() -> ctypes.CDLL:
    try:
        library = ctypes.CDLL(LIBRARY)
    except OSError as error:
        raise FailedPrecondition(
            f"{LIBRARY} is not installed on this host; install the package libnftables1 (nftables)"
        ) from error
    library.nft_ctx_new.argtypes = [ctypes.c_uint32]
    library.nft_ctx_new.restype = ctypes.c_void_p
    for name in ("nft_ctx_free", "nft_ctx_buffer_output", "nft_ctx_buffer_error"):
        getattr(library, name).argtypes = [ctypes.c_void_p]
    for name in ("nft_ctx_get_output_buffer", "nft_ctx_get_error_buffer"):
        getattr(library, name).argtypes = [ctypes.c_void_p]
        getattr(library, name).restype = ctypes.c_char_p
    library.nft_run_cmd_from_buffer.argtypes = [ctypes.c_void_p, ctypes.c_char_p]
    return library


def _has_low_descriptor() -> bool:
    with socket.socket(socket.AF_UNIX) as probe:  # gets the lowest free descriptor
        return probe.fileno() <= MAX_DESCRIPTOR


class Nft:
    """An open context in the calling thread's namespace. Not thread-safe."""

    def __init__(self) -> None:
        library = _library()
        self._context = self._namespace = None
        with _lock:
            if not _has_low_descriptor():
                self._namespace = namespaces.current_namespace()
                return
            self._context = library.nft_ctx_new(0)
            if not self._context:
                raise InternalError("libnftables could not be opened")
            library.nft_ctx_buffer_output(self._context)
            library.nft_ctx_buffer_error(self._context)

    def close(self) -> None:
        """Frees the context. This can take a while, but other contexts stay usable."""
        context, namespace, self._context, self._namespace = self._context, self._namespace, None, None
        if context:
            _free(context)
        if namespace is not None:
            os.close(namespace)

    def run(self, commands: str) -> str:
        """Runs the commands as one transaction and returns their output. Raises InternalError."""
        if not commands:
            return ""
        if self._namespace is None:
            failed, output, error_text = _call_library(self._context, commands.encode())
        else:
            failed, output, error_text = _call_binary(self._namespace, commands.encode())
        if failed:
            raise InternalError(
                f"nftables refused a change: {error_text.decode(errors='replace')[:MAX_ERROR_LENGTH].strip()}"
            )
        return output.decode(errors="replace")


def _free(context: int) -> None:
    closer = threading.get_ident()
    with _lock:
        _closing.add(closer)
    try:
        _library().nft_ctx_free(context)
    finally:
        with _has_closed:
            _closing.remove(closer)
            _has_closed.notify_all()


def _call_library(context: int | None, commands: bytes) -> tuple[int, bytes, bytes]:
    library = _library()
    with _lock:
        if _USES_INTERFACE_CACHE.search(commands):
            with _has_closed:
                _has_closed.wait_for(lambda: not _closing)
        failed = library.nft_run_cmd_from_buffer(context, commands)
        error_text = library.nft_ctx_get_error_buffer(context) or b""
        return failed, library.nft_ctx_get_output_buffer(context) or b"", error_text


def _call_binary(namespace: int, commands: bytes) -> tuple[int, bytes, bytes]:
    words = "nsenter", f"--net=/proc/self/fd/{namespace}", "nft", "--file", "-"
    try:
        done = subprocess.run(
            words, input=commands, capture_output=True, pass_fds=[namespace], timeout=BINARY_TIMEOUT, check=False
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        raise InternalError(f"nft cannot be run: {error}") from error
    return done.returncode, done.stdout, done.stderr


class NftContexts:
    """Opens contexts and closes them in the background. Call `close` when done."""

    def __init__(self, limit: int = 12) -> None:
        self._slots = threading.BoundedSemaphore(limit)
        self._closers = ThreadPoolExecutor(8, thread_name_prefix="nft-close")

    @contextlib.contextmanager
    def open(self) -> Iterator[Nft]:
        """Opens a context in the calling thread's namespace. Waits while too many are open."""
        self._slots.acquire()
        try:
            nft = Nft()
        except BaseException:
            self._slots.release()
            raise
        try:
            yield nft
        finally:
            self._closers.submit(self._discard, nft)

    def _discard(self, nft: Nft) -> None:
        try:
            nft.close()
        finally:
            self._slots.release()

    def close(self) -> None:
        """Waits until all contexts are closed."""
        self._closers.shutdown(wait=True)


def remove_tables(nft: Nft, *patterns: str) -> bool:
    """Removes the tables of all families whose whole name matches one of the patterns. Returns whether there were any."""
    found = re.findall(rf"^table (\w+) ({'|'.join(patterns)})$", nft.run("list tables"), re.MULTILINE)
    for family, name in found:
        nft.run(removal(NftTable(family, name)))
    return bool(found)
