"""Work on several servers at once."""

import subprocess
import sys

INTERRUPTED_IN_A_THREAD = """
import signal, threading, time
from orchestrator.servers.remote import Server, each

def work(server):
    time.sleep(0.5)  # until the main thread waits
    signal.pthread_kill(threading.get_ident(), signal.SIGINT)
    threading.Event().wait()

signal.signal(signal.SIGINT, signal.default_int_handler)
try:
    each([Server("one")], work)
except KeyboardInterrupt:
    print("interrupted")
"""


def test_ctrl_c_ends_the_wait_whichever_thread_receives_it() -> None:
    done = subprocess.run([sys.executable, "-c", INTERRUPTED_IN_A_THREAD], capture_output=True, timeout=60, check=True)
    assert done.stdout == b"interrupted\n"
