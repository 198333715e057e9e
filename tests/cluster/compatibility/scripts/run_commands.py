"""Runs thousands of commands of one version, each in a fork. A new process for each would take ten times as long.

It reads a JSON list of commands, and prints a line for each: its exit code, its output and its errors.
"""

import importlib
import json
import os
import pkgutil
import signal
import sys
import tempfile
import traceback
from typing import NoReturn

from orchestrator import cli, swarmctl

TIMEOUT = 120  # seconds for each command


def become(command: dict, files: list) -> NoReturn:
    code = 0
    try:
        for number, file in enumerate(files):
            os.dup2(file.fileno(), number)
        sys.stdin, sys.argv = os.fdopen(0), ["swarmctl", *command["arguments"]]
        os.chdir(command["directory"])
        os.environ.update(command["variables"])
        signal.alarm(TIMEOUT)
        swarmctl.main()
    except SystemExit as leaving:
        code = leaving.code or 0
    except BaseException:  # noqa: BLE001 - the fork must not return
        traceback.print_exc()
        code = 1
    sys.stdout.flush()
    os._exit(code)


def run(command: dict) -> list:
    with (
        tempfile.TemporaryFile("w+") as stdin,
        tempfile.TemporaryFile("w+") as out,
        tempfile.TemporaryFile("w+") as err,
    ):
        stdin.write(command["stdin"])
        stdin.seek(0)
        if (pid := os.fork()) == 0:
            become(command, [stdin, out, err])
        code = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
        out.seek(0)
        err.seek(0)
        return [code, out.read(), err.read()]


if __name__ == "__main__":
    for module in pkgutil.walk_packages(cli.__path__, f"{cli.__name__}."):
        if not module.name.endswith("__main__"):
            importlib.import_module(module.name)
    importlib.import_module("grpc._channel")
    for each in json.load(sys.stdin):
        print(json.dumps(run(each)), flush=True)
