"""How HAProxy counts responses, and how its counters are read. Pure.

HAProxy has no histograms, so a stick table serves as one. Its key names server, backend, status class and latency bucket,
and tracking a key counts it. Version 2.6 cannot track a key in a response that HAProxy makes itself. A second table counts
those by backend, and the servers' own statistics say which task caused them.

If a task closes the connection without a response, HAProxy often closes that of the client too, so that the client may retry.
No counter has these requests. They are the requests of a backend that have ended, minus those that got a status.
"""

import re
from collections import Counter
from collections.abc import Mapping
from typing import NamedTuple

from swarm.rules.traffic import BOUNDS, PLACEHOLDER, UNBOUNDED

BUCKETS_FILE = "latency.map"
BUCKETS = "".join(f":{bound} {bound}\n" for bound in BOUNDS) + f"{BOUNDS[-1]}: {UNBOUNDED}\n"  # the first match counts

# Unused entries expire, so an idle proxy has none. If an entry returns between two readings, its first responses can be
# missed. The unusual period keeps regular clients from hitting that moment each time.
TABLES = """\
backend responses
  stick-table type string len 112 size 100k expire 11m store conn_cnt
backend own_responses
  stick-table type string len 64 size 100k expire 11m store gpc(6)
"""
# For the backend of each route, before any rule that responds. `txn.route` is the name of the backend.
RULES = (
    "http-request track-sc1 be_name table own_responses",
    "http-request set-var(txn.began) date(0,ms)",
    f"http-response set-var(txn.bucket) date(0,ms),sub(txn.began),map_int({BUCKETS_FILE})",
    "http-response set-var(txn.class) status,div(100)",
    "http-response track-sc2 srv_name,concat(/,txn.route),concat(/,txn.class),concat(/,txn.bucket) table responses",
    "http-after-response allow if { sc2_tracked }",
    *(
        f"http-after-response set-var(txn.counted) sc_inc_gpc({digit},1) if {{ status {digit}00:{digit}99 }}"
        for digit in (3, 4, 5)
    ),
)

SHOW_TABLES = "show table responses; show table own_responses; show stat -1 2 -1"
SHOW_SERVERS = "show stat -1 4 -1"
SHOW_INFO = "show info"
CLOSED = 0  # in place of a status class: the request got no response

_RESPONSES = re.compile(r"key=([^/ ]+)/([^/ ]+)/(\d+)/(\d+) .*conn_cnt=(\d+)")
_OWN_RESPONSES = re.compile(r"key=(\S+) .*gpc3=(\d+) gpc4=(\d+) gpc5=(\d+)")
_SERVER_ERRORS = re.compile(r"^([^#,\n]+),([^,]+),(?:[^,]*,){11}(\d+),(\d+),", re.MULTILINE)  # econ and eresp
_BACKENDS = re.compile(  # scur, stot, and the six columns hrsp_*
    r"^([^#,\n]+),BACKEND,(?:[^,]*,){2}(\d+),(?:[^,]*,){2}(\d+),(?:[^,]*,){31}((?:\d+,){6})", re.MULTILINE
)
_WRAP = 2**32  # of the counters in stick tables


class Series(NamedTuple):
    """One counter.

    A response of a task has all fields. One that the proxy made has no task and no bucket. If a task caused it, a second
    counter has the task and no bucket."""

    backend: str
    task_id: str
    status_class: int
    bucket: int = 0


def parse_tables(text: str) -> dict[Series, int]:
    """The counters in the answer to SHOW_TABLES."""
    found: Counter[Series] = Counter()
    for task_id, backend, digit, bucket, number in _RESPONSES.findall(text):
        found[Series(backend, task_id, min(max(int(digit), 1), 5), int(bucket))] += int(number)
    for backend, *numbers in _OWN_RESPONSES.findall(text):
        for digit, number in enumerate(numbers, 3):
            found[Series(backend, "", digit)] += int(number)
    for backend, current, begun, statuses in _BACKENDS.findall(text):
        found[Series(backend, "", CLOSED)] = int(begun) - int(current) - sum(map(int, statuses.split(",")[:-1]))
    return +found


def without_dips(before: Mapping[Series, int], now: Mapping[Series, int]) -> dict[Series, int]:
    """The counters of `now`, in which those of closed requests never fall.

    HAProxy does not read its counters at one instant. So their difference can dip, which would look like a new count."""
    closed = (series for series in before if series.status_class == CLOSED)
    return {**now, **{series: max(before[series], now.get(series, 0)) for series in closed}}


def parse_servers(text: str) -> dict[Series, int]:
    """The requests that each task failed to answer, from the answer to SHOW_SERVERS."""
    return {
        Series(backend, task_id, 5): failed
        for backend, task_id, unconnected, unanswered in _SERVER_ERRORS.findall(text)
        if task_id != PLACEHOLDER and (failed := int(unconnected) + int(unanswered))
    }


def parse_uptime(text: str) -> int:
    """The age of the process in whole seconds, from the answer to SHOW_INFO."""
    found = re.search(r"^Uptime_sec: (\d+)", text, re.MULTILINE)
    return int(found[1]) if found else 0


def increase(before: Mapping[Series, int], now: Mapping[Series, int]) -> Counter[Series]:
    """What one process has counted between two readings."""
    found: Counter[Series] = Counter()
    for series, number in now.items():
        grown = (number - before.get(series, 0)) % _WRAP
        if grown:
            found[series] = grown if grown < _WRAP // 2 else number  # it has expired and begun again
    # A server's errors include transfers that broke off after a good status. No client got a 5xx for those.
    for series in [each for each in found if each.task_id and not each.bucket]:
        found[series] = min(found[series], found[Series(series.backend, "", 5)])
    return +found
