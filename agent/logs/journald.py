"""The log driver `journald`: entries in the journal's native protocol (systemd.io/JOURNAL_NATIVE_PROTOCOL)."""

import errno
import fcntl
import os
import re
from collections.abc import Mapping, Sequence

from swarm.basics.clock import rfc3339
from swarm.host import linux
from swarm.host.logs import JOURNAL_SOCKET, journal_entry

from agent.logs.connections import Datagrams
from agent.logs.origin import SHORT_ID, LogOrigin
from agent.logs.reading import LogLine

ERROR, INFORMATION = "3", "6"  # priorities for stderr and stdout


def entry(line: LogLine, origin: LogOrigin) -> bytes:
    """One entry with the fields of Docker's driver, for example for `journalctl CONTAINER_NAME=…`.

    Labels and variables add fields. They cannot replace those that say where a line comes from."""
    attributes = {re.sub(r"[^A-Z0-9]", "_", key.upper()).lstrip("_"): text for key, text in origin.attributes.items()}
    own = {
        "PRIORITY": ERROR if line.stream == "stderr" else INFORMATION,
        "CONTAINER_ID": origin.container_id[:SHORT_ID],
        "CONTAINER_ID_FULL": origin.container_id,
        "CONTAINER_NAME": origin.name,
        "CONTAINER_TAG": origin.tag,
        "IMAGE_NAME": origin.image,
        "SYSLOG_IDENTIFIER": origin.tag,
        "SYSLOG_TIMESTAMP": rfc3339(*divmod(line.at_ns, 1_000_000_000)),
    }
    fields = {name: text.encode() for name, text in attributes.items()}
    fields["MESSAGE"] = line.line
    fields |= {name: text.encode() for name, text in own.items()}
    return journal_entry(fields)


class Journald:
    """A `Destination`."""

    def __init__(self, options: Mapping[str, str], origin: LogOrigin, path: str = JOURNAL_SOCKET) -> None:
        self._datagrams = Datagrams(path, 0)
        self._origin = origin

    async def send(self, lines: Sequence[LogLine]) -> None:
        for line in lines:
            data = entry(line, self._origin)
            try:
                await self._datagrams.send(data)
            except OSError as error:
                if error.errno != errno.EMSGSIZE:
                    raise
                self._send_as_file(data)

    def _send_as_file(self, data: bytes) -> None:
        """Sends an entry that is too large for a datagram, as a sealed file in memory."""
        file = linux.memfd_create("entry", sealable=True)
        try:
            with os.fdopen(os.dup(file), "wb") as writer:
                writer.write(data)
            fcntl.fcntl(file, linux.F_ADD_SEALS, linux.ALL_SEALS)
            self._datagrams.send_descriptor(file)
        finally:
            os.close(file)

    def close(self) -> None:
        self._datagrams.close()
