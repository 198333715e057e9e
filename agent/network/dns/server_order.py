"""Decides in which order name servers are asked, and when a silent one is probed. Pure: callers pass the time.

A server that has timed out is demoted: it goes to the end of the list until it answers anything. The order matters,
because often only the first server knows the internal names. So a demoted server is probed at once, and again when a
lookup would pass it over. Lookups give each probe a short head start. Without lookups, there are no further probes.
"""

import math
from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass

PROBE_INTERVAL = 1.0  # seconds between the probes of a server, at least
HEAD_START = 0.05  # seconds; a server in the local network answers sooner


@dataclass
class _Server:
    is_demoted: bool = False
    answered_at: float = -math.inf
    probed_at: float = -math.inf


class ServerOrder:
    """What is known of the name servers of the host, or of one container. Methods take them in their written order."""

    def __init__(self) -> None:
        self._servers: defaultdict[str, _Server] = defaultdict(_Server)

    def ranked(self, servers: Sequence[str]) -> list[str]:
        """The written order, with the demoted servers at the end."""
        return sorted(servers, key=lambda server: self._servers[server].is_demoted)

    def passed_over(self, servers: Sequence[str]) -> Sequence[str]:
        """The demoted servers that are written before the one that is asked first."""
        return servers[: servers.index(self.ranked(servers)[0])] if servers else ()

    def note_answer(self, server: str, now: float) -> None:
        """Any reply restores the server's place, even a refusal."""
        self._servers[server] = _Server(answered_at=now)

    def note_timeout(self, server: str, asked_at: float) -> None:
        """Demotes the server, unless it has answered another query meanwhile."""
        known = self._servers[server]
        known.is_demoted |= known.answered_at < asked_at

    def claim_probe(self, server: str, now: float) -> bool:
        """Whether the caller must probe the server now."""
        known = self._servers[server]
        is_due = known.is_demoted and now >= known.probed_at + PROBE_INTERVAL
        if is_due:
            known.probed_at = now
        return is_due

    def delay(self, servers: Sequence[str], now: float) -> float:
        """The seconds for which a lookup waits for probes before it passes their servers over."""
        return max([0.0, *(self._servers[server].probed_at + HEAD_START - now for server in self.passed_over(servers))])
