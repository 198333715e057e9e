import fcntl
import os
import signal
import subprocess

import pytest
from swarm.host import linux


def test_a_process_is_signalled_and_waited_for_through_its_descriptor() -> None:
    with subprocess.Popen(["sleep", "60"]) as child, os.fdopen(linux.pidfd_open(child.pid)) as process:
        assert not os.get_inheritable(process.fileno())
        linux.pidfd_send_signal(process.fileno(), signal.SIGTERM)
        assert os.waitid(linux.P_PIDFD, process.fileno(), os.WEXITED).si_status == signal.SIGTERM
        with pytest.raises(ProcessLookupError):
            linux.pidfd_send_signal(process.fileno(), signal.SIGTERM)


def test_a_sealed_file_in_memory_cannot_be_changed() -> None:
    with os.fdopen(linux.memfd_create("entry", sealable=True), "wb", buffering=0) as file:
        assert not os.get_inheritable(file.fileno())
        file.write(b"text")
        fcntl.fcntl(file, linux.F_ADD_SEALS, linux.ALL_SEALS)
        with pytest.raises(PermissionError):
            os.pwrite(file.fileno(), b"next", 0)
