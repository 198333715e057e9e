"""Decides when each session may send. Nothing else delays a message to an agent. Pure: the time is passed in.

Each message costs the manager and the agent far more than one more task in a message does. So the queue holds sessions,
each at most once, and a session sends all that its outbox has collected meanwhile. Sessions leave the queue in groups,
called *rounds*:

* **Urgent** messages all leave in the next round. It starts at once, unless the manager has exceeded `RATE`.
* **Bulk** messages join a round every `BULK_INTERVAL`. During a large deployment (`throttle`) they wait for its end,
  so that most sessions need only one message. The fewer sessions are waiting, the shorter that wait is, and it never exceeds
  `MAX_BULK_WAIT`.

The worst delay until its round starts is therefore:

    urgent                             MAX_PAUSE                  0.5 s
    bulk                               BULK_INTERVAL + MAX_PAUSE  0.7 s
    bulk during a large deployment     MAX_BULK_WAIT + MAX_PAUSE  10.5 s

After that, a session waits at most for one write to each other session. The dispatcher writes to `BATCH` sessions at a
time, and lets short API calls finish between two batches (`CallPriority`).

`RATE` is no hard limit, because the last of 3,000 agents would then learn of a stopping task after 15 s.
"""

import math
from collections import OrderedDict
from collections.abc import Hashable

RATE = 200  # sessions per second
BURST = 100  # sessions
MAX_PAUSE = 0.5  # seconds between two rounds, however far the rate is exceeded
THROTTLED_RATE = 100  # sessions beyond BURST that make bulk messages wait one second more during a large deployment
BULK_INTERVAL = 0.2  # seconds
MAX_BULK_WAIT = 10.0  # seconds
THROTTLE_TIMEOUT = 0.4  # seconds after its last part at which a large deployment is taken to be complete
BATCH = 50  # sessions; writing to them takes about 20 ms


class SendQueue[K: Hashable]:
    """Decides when each session may send.

    Call `put` for each session that has messages. From the time `ready_at` on, `take_ready` returns those that may send.
    `now` is a monotonic time."""

    def __init__(self) -> None:
        self._released: OrderedDict[K, None] = OrderedDict()  # their round has started
        self._urgent: dict[K, None] = {}
        self._bulk: OrderedDict[K, float] = OrderedDict()  # since when, oldest first
        self._next_round = self._next_bulk = self._throttled_until = -math.inf

    def put(self, session: K, now: float, *, urgent: bool) -> None:
        """Queues the session. One that is queued already keeps its place, unless it becomes urgent."""
        if session in self._released or session in self._urgent:
            return
        if urgent:
            self._bulk.pop(session, None)
            self._urgent[session] = None
        else:
            self._bulk.setdefault(session, now)

    def throttle(self, now: float) -> None:
        """Holds back messages that are not urgent for THROTTLE_TIMEOUT seconds.

        Call this for each store change that belongs to a large deployment. More changes will follow, and holding the messages
        back lets them be merged.
        """
        self._throttled_until = now + THROTTLE_TIMEOUT

    def is_throttled(self, now: float) -> bool:
        return now < self._throttled_until

    def ready_at(self) -> float:
        """The time from which `take_ready` returns sessions. Infinite if the queue is empty."""
        if self._released:
            return -math.inf
        if self._urgent:
            return self._next_round
        if self._bulk:
            return max(self._next_round, self._bulk_ready_at())
        return math.inf

    def take_ready(self, now: float) -> list[K]:
        """Removes and returns the next batch of sessions that may send."""
        if now >= self._next_round:
            sessions = [*self._urgent, *self._take_bulk(now)]
            self._urgent.clear()
            self._released.update(dict.fromkeys(sessions))
            paid_at = max(self._next_round, now - BURST / RATE) + len(sessions) / RATE
            self._next_round = min(paid_at, now + MAX_PAUSE)
        return [self._released.popitem(last=False)[0] for _ in range(min(BATCH, len(self._released)))]

    def _bulk_ready_at(self) -> float:
        """The time from which the messages that are not urgent may be sent. At least one must be queued."""
        oldest = next(iter(self._bulk.values()))
        held_until = min(self._throttled_until, oldest + (len(self._bulk) - BURST) / THROTTLED_RATE)
        return min(max(self._next_bulk, held_until), oldest + MAX_BULK_WAIT)

    def _take_bulk(self, now: float) -> list[K]:
        if not self._bulk or now < self._bulk_ready_at():
            return []
        sessions, self._bulk, self._next_bulk = list(self._bulk), OrderedDict(), now + BULK_INTERVAL
        return sessions
