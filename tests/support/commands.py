"""Runs `swarmctl` in processes that have imported it already.

Starting Python and importing gRPC takes longer than most commands. So one process does this once, and each command runs
in a fork of it, with its own arguments, environment, input and output.
"""

import multiprocessing
import os
import subprocess
import sys
import tempfile
import threading
from collections.abc import Mapping, Sequence
from multiprocessing.connection import wait
from pathlib import Path

_context = multiprocessing.get_context("forkserver")
_context.set_forkserver_preload([__name__, "orchestrator.swarmctl", "tests.support.preloaded_client"])
# `start` and `join` collect the exit codes of all processes that have exited. No two threads may collect the same one.
_exit_codes = threading.Lock()


def swarmctl(
    arguments: Sequence[str], environment: Mapping[str, str], stdin: str, timeout: float
) -> subprocess.CompletedProcess[str]:
    """Runs `swarmctl ARGUMENTS`, like `subprocess.run` with captured output."""
    words = ["swarmctl", *arguments]
    with tempfile.TemporaryDirectory(prefix="swarmctl-") as directory:
        files = [Path(directory) / name for name in ("stdin", "stdout", "stderr")]
        for file in files:
            file.write_text(stdin if file is files[0] else "")
        process = _context.Process(target=_run, args=(words, dict(environment), Path.cwd(), files))
        with _exit_codes:
            process.start()
        ended = wait([process.sentinel], timeout)
        if not ended:
            process.kill()
        with _exit_codes:
            process.join()
        if not ended:
            raise subprocess.TimeoutExpired(words, timeout)
        assert process.exitcode is not None
        return subprocess.CompletedProcess(words, process.exitcode, files[1].read_text(), files[2].read_text())


def _run(words: Sequence[str], environment: Mapping[str, str], directory: Path, files: Sequence[Path]) -> None:
    """Runs in the fork, which then exits."""
    for number, file in enumerate(files):
        descriptor = os.open(file, os.O_RDWR)
        os.dup2(descriptor, number)
        os.close(descriptor)
    sys.stdin = os.fdopen(0, closefd=False)
    sys.argv = list(words)
    os.chdir(directory)
    os.environ.clear()
    os.environ.update(environment)
    from orchestrator.swarmctl import main

    main()
