"""Makes a forked process what `python -m MODULE` would be. Also has the messages on a child's connection."""

import fcntl
import importlib
import marshal
import os
import socket
import struct
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import cache
from types import CodeType, ModuleType
lazy from typing import NoReturn

REPORT = struct.Struct("ci")  # one of the following kinds, and its number
STARTED, FAILED, EXITED = b"s", b"f", b"x"  # with a pid, an errno and an exit code
_MAX_DESCRIPTORS = 253  # in one message of the kernel


@cache
def load(module: str) -> tuple[str, CodeType]:
    """Imports what `python -m MODULE` would run, and returns its name and code. For a package, that is its `__main__`."""
    imported = importlib.import_module(module)
    if hasattr(imported, "__path__"):
        return load(f"{module}.__main__")
    return module, imported.__loader__.get_code(module)  # type: ignore[union-attr]


def serve_request(connection: socket.socket, module: str) -> NoReturn:
    """Starts a session, asks the client for its request, and runs the module. Exits if the client has given up."""
    try:
        os.setsid()
        connection.send(REPORT.pack(STARTED, os.getpid()))
        _, (request, directory, *given), _, _ = socket.recv_fds(connection, 1, _MAX_DESCRIPTORS)
        arguments, environment, numbers = marshal.loads(os.pread(request, os.fstat(request).st_size, 0))
        os.fchdir(directory)
        if environment != dict(os.environ):
            os.environ.clear()
            os.environ.update(environment)
        run_as_main(module, arguments, dict(zip(numbers, given, strict=True)))
    finally:
        os._exit(1)


def run_as_main(module: str, arguments: Sequence[str], descriptors: Mapping[int, int]) -> NoReturn:
    """Runs a module, and exits without waiting for threads or calling exit handlers.

    `descriptors` has all that stay open, by their new numbers. The process gets the last part of the module's name."""
    exit_code = 1
    try:
        _keep_only(descriptors)
        _reopen_standard_streams()
        with open("/proc/self/comm", "w") as name:  # noqa: PTH123
            name.write(module.rpartition(".")[2])
        full_name, code = load(module)
        sys.argv = [code.co_filename, *arguments]
        main = sys.modules["__main__"] = ModuleType("__main__")
        main.__file__, main.__package__ = code.co_filename, full_name.rpartition(".")[0]
        exec(code, vars(main))
        exit_code = 0
    except SystemExit as end:
        if isinstance(end.code, int | None):
            exit_code = end.code or 0
        else:
            sys.stderr.write(f"{end.code}\n")
    except BaseException as error:  # noqa: BLE001 – as the interpreter does
        sys.excepthook(type(error), error, error.__traceback__)
    finally:
        try:
            sys.stderr.flush()
            sys.stdout.flush()
            os._exit(exit_code)
        finally:
            os._exit(1)


def _keep_only(descriptors: Mapping[int, int]) -> None:
    # A descriptor may have the number that another one gets, so all move out of the way first.
    above = max(descriptors) + 1
    moved = {number: fcntl.fcntl(descriptor, fcntl.F_DUPFD, above) for number, descriptor in descriptors.items()}
    for number, descriptor in moved.items():
        os.dup2(descriptor, number)
    for descriptor in set(map(int, os.listdir("/proc/self/fd"))) - set(descriptors):  # noqa: PTH208
        with suppress(OSError):  # the one that listed them is closed already
            os.close(descriptor)


def _reopen_standard_streams() -> None:
    """The old objects remember what they found out about the parent's files, such as whether they can seek."""
    sys.stdin, sys.stdout, sys.stderr = (
        os.fdopen(number, mode, encoding=old.encoding, errors=old.errors, closefd=False)
        for number, (mode, old) in enumerate(zip("rww", (sys.stdin, sys.stdout, sys.stderr), strict=True))
    )
    sys.stderr.reconfigure(line_buffering=True)  # type: ignore[union-attr]
