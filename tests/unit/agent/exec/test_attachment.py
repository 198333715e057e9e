"""Following a container from now on to its end. The container is a program of this host, and the test its monitor."""

import subprocess
import sys
from pathlib import Path


def test_who_attaches_sees_what_is_printed_from_then_on_passes_signals_on_and_gets_the_exit_code(
    tmp_path: Path,
) -> None:
    log, exit_code, stamp = tmp_path / "log", tmp_path / "code", "2026-01-31T12:00:00.5+00:00"
    log.write_text(f"{stamp} stdout F before\n")
    with subprocess.Popen(["sleep", "600"]) as container:
        words = [sys.executable, "-m", "agent.exec.attachment", str(container.pid), str(log), str(exit_code)]
        with subprocess.Popen(words, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as attached:
            assert attached.stdout is not None
            while not (seen := _printed(log, stamp, attached)):
                pass
            assert seen == b"again\n"
            attached.terminate()
            assert container.wait(60) == -15
            with log.open("a") as stream:
                stream.write(f"{stamp} stderr F last words\n")
            exit_code.write_text("143")
            rest, errors = attached.communicate(timeout=60)
    assert attached.returncode == 143 and errors == b"last words\n"
    assert set(rest.splitlines()) <= {b"again"}


def _printed(log: Path, stamp: str, attached: subprocess.Popen[bytes]) -> bytes:
    """Prints until the other side has begun to look."""
    import select

    with log.open("a") as stream:
        stream.write(f"{stamp} stdout F again\n")
    assert attached.stdout is not None
    return attached.stdout.readline() if select.select([attached.stdout], (), (), 0.2)[0] else b""
