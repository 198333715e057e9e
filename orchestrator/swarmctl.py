"""The program `swarmctl`, as it is installed: imports it, and begins.

Importing takes longer than some commands. Ctrl-C ends the process meanwhile as it ends any program, without a traceback; once
the command line is loaded, commands end it themselves (and say what continues in the background).
"""

import gc
import os
import signal
import sys


def main() -> None:
    """Entry point."""
    gc.disable()  # commands end too soon to need garbage collection
    if os.geteuid() == 0 and os.stat(__file__).st_uid != 0:  # noqa: PTH116 - pathlib is slow to import
        # Root leaves no files in another user's installation, and neither do the daemons of a lab.
        sys.dont_write_bytecode, os.environ["PYTHONDONTWRITEBYTECODE"] = True, "1"
    # A caller may have closed these (`swarmctl … >&-`). In this order, each gets its own number back.
    for name, mode in (("stdin", "r"), ("stdout", "w"), ("stderr", "w")):
        if getattr(sys, name) is None:
            setattr(sys, name, open(os.devnull, mode))  # noqa: SIM115, PTH123 - for the life of the process
    handler = signal.getsignal(signal.SIGINT)
    if handler is signal.default_int_handler:  # unless the parent process set it to be ignored
        signal.signal(signal.SIGINT, signal.SIG_DFL)
    from orchestrator.cli.startup.imports import make_lazy

    make_lazy()
    from orchestrator.cli.main import main as swarmctl

    signal.signal(signal.SIGINT, handler)
    swarmctl()
