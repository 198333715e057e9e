"""Collects a host's part of a bug report: the daemons' recent logs, the rule set, interfaces and routes.

The agent does it for the managers, and `swarmctl` for its own host if `swarmd` is down. The programs and files are a fixed
list, and `scrubbed` removes what their text may quote.
"""

import asyncio
import contextlib
import json
import os
import re
from pathlib import Path

from swarm.basics.clock import rfc3339
from swarm.basics.errors import SwarmError
from swarm.host.process import run
from swarm.version import VERSION

MAX_BYTES = 256 << 10  # of each part; all of them fit into one message of gRPC
JOURNAL_LINES = 2000
TIMEOUT = 10.0  # seconds for each program
HIDDEN = "[hidden]"

_LOGS = ("swarmd.log", "manager.log", "resolver.log", "guard.log", "ipv6.log", "docker-api.log")
_PROGRAMS = {
    "ruleset.txt": ["nft list ruleset"],
    "interfaces.txt": ["ip address"],
    "routes.txt": ["ip route show table all", "ip rule"],
    "versions.txt": [
        *(f"{name} --version" for name in ("crun", "runc", "conmon", "buildah", "nft")),
        "haproxy -v",
    ],
}
_JOURNAL = f"journalctl --unit swarmd -t swarmd -t systemd --output json --all --lines {JOURNAL_LINES}"
_SENSITIVE = re.compile(
    r"""-----BEGIN\ [A-Z ]*KEY----- (?s:.*?) (?:-----END\ [A-Z ]*KEY-----|\Z)
      | SWM(?:TKN|KEY)-\S+
      | \b (?: [a-z][a-z0-9+]{1,15}:// | (?:s3|sftp|rest|b2|azure|gs|swift|rclone): ) \S+  # URLs, repositories of backups
    """,
    re.VERBOSE,
)
# The error of a task ends with the output of its container or health check. Our own programs end "with exit code".
_OUTPUT = re.compile(r"((?<!with )exit code -?\d+(?: \(.*?\))?|unhealthy): .*")


def scrubbed(text: str) -> str:
    """The text without keys, tokens, URLs and the output of containers."""
    return _OUTPUT.sub(rf"\1: {HIDDEN}", _SENSITIVE.sub(HIDDEN, text))


async def collect(state: Path, log_file: Path | None = None) -> dict[str, str]:
    """The parts by file name. One that cannot be read holds the reason. `log_file` is that of `swarmd`, if it has one."""
    parts = {
        name: "".join([await _output(one) for one in commands])[:MAX_BYTES] for name, commands in _PROGRAMS.items()
    }
    system, _, *kernel = os.uname()
    parts["versions.txt"] = f"swarmctl {VERSION}\n{system} {' '.join(kernel)}\n{parts['versions.txt']}"
    files = {name: state / "logs" / name for name in _LOGS} | ({_LOGS[0]: log_file} if log_file else {})
    parts |= await asyncio.to_thread(lambda: {name: text for name, path in files.items() if (text := _tail(path))})
    with contextlib.suppress(SwarmError, ValueError):  # the host has no journal
        parts["journal.log"] = _journal((await run(_JOURNAL.split(), timeout=TIMEOUT)).stdout)
    return {name: scrubbed(text) for name, text in parts.items()}


async def _output(command: str) -> str:
    try:
        done = await run(command.split(), timeout=TIMEOUT)
    except SwarmError as error:
        return f"$ {command}\n{error}\n"
    return f"$ {command}\n{done.stdout.decode(errors='replace')}"


def _tail(path: Path) -> str:
    try:
        with path.open("rb") as file:
            if file.seek(max(0, os.fstat(file.fileno()).st_size - MAX_BYTES)):
                file.readline()  # a part of a line may be a part of something that `scrubbed` looks for
            return file.read(MAX_BYTES).decode(errors="replace")
    except FileNotFoundError:
        return ""
    except OSError as error:
        return f"{path} cannot be read: {error.strerror}\n"


def _journal(entries: bytes) -> str:
    """The newest messages. Those of containers are in the same unit, because `swarmd` sends them."""
    text = "".join(
        f"{rfc3339(int(entry['__REALTIME_TIMESTAMP']) // 10**6, 0)} {entry.get('MESSAGE')}\n"
        for entry in map(json.loads, entries.splitlines())
        if "CONTAINER_ID" not in entry
    )
    return text if len(text) <= MAX_BYTES else text[-MAX_BYTES:].partition("\n")[2]
