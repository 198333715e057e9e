"""The results of a release that were wrong, and that we have corrected on purpose.

Anything else that differs is a break: mend the product. Differing from Docker does not make a result wrong.
The patterns match the lines of `outcomes.breaks`.
"""

from __future__ import annotations

import re
from typing import NamedTuple


class Correction(NamedTuple):
    level: int  # of the first release with the right result
    reason: str
    pattern: str


CORRECTIONS = (
    Correction(
        3,
        "Lists got Docker's JSON, and `--format full` the earlier one. That was a break, but going back would be another",
        r"swarmctl (\w+ )?(ls|ps)\b.* --format json → no field",
    ),
    Correction(
        4,
        "The keys `x-copies` and `x-backups` were ignored, and a file could fill the client's memory",
        r"^stack (config|diff) .*(x-copies|x-backups|longer than 16 MiB)",
    ),
    Correction(
        5,
        "`build.extra_hosts` and the label `swarm.domain` were ignored, so `stack` took them as they were written",
        r"^stack (config|diff) .*(no field \S+\.build\.extra_hosts\.|label swarm\.domain)",
    ),
    Correction(
        6,
        "A guard, an owner or a context that was written wrongly, or names another swarm, was ignored",
        r"^stack (config|diff) .*(swarm\.owner is|x-domains?: |x-context: )",
    ),
    Correction(
        7,
        "Pods ran without the guards that their manifests state, and `x-avoid` and `x-autoscale` were ignored",
        r"^stack diff .*(Error: \S+ (Pod|PersistentVolume(Claim)?) |Error: \S+ services\.web\.deploy(\.x-autoscale\S+)?: )",
    ),
    Correction(
        7, "Workloads depended on an install hook, which ran again on live data", r"no field \.services\.p\.depends_on$"
    ),
    Correction(
        7,
        "`stack config` did not try to convert the files, so it passed those that could never deploy",
        r"^stack config .* became 2: .*Error: (?!.*(cannot be read|is not set; set it|nothing to deploy|the name of a stack))",
    ),
    Correction(8, "The key `x-clone` was ignored, even with a wrong value", r"^stack (config|diff) .*Error: .*x-clone"),
    Correction(8, "A container that had exited had figures in its statistics", r"app/stats stream=0 → no field"),
    Correction(
        9,
        "A container was created with a size or a MAC address that no container can have",
        r"(ShmSize': -1\}\}|a wrong MAC address) → 201 became 400",
    ),
    Correction(
        9,
        "`stack config` and `stack diff` passed files that could never deploy",
        r"^stack (config|diff) .* became \d+: .*Error: ((services?|secret) \"|\S+ x-release.allow-egress: )",
    ),
    Correction(
        9,
        "`stack config` printed a count of replicas that a manifest does not state, so its output undid `service scale`",
        r"^stack config .* no field \.services\.[^.]+\.deploy(\.replicas)?$",
    ),
    Correction(9, "A start of a paused container said that it runs", r"start around a pause → 304 became 409"),
    Correction(9, "A malformed filter or mode was ignored, even by a prune", r"nonsense.* → 20[01] became 400"),
    Correction(
        9,
        "The filters `before` and `since` matched nothing for an unknown name, which looked like an empty host",
        r"filters=\{'(before|since)'.* → 200 became 404",
    ),
    Correction(9, "An image could be named like an id", r"tag repo=sha256 → 201 became 400"),
    Correction(9, "An image in use lost its last name without `force`", r"DELETE /images/one in use → 200 became 409"),
)


def is_corrected(line: str, level: int) -> bool:
    """Whether this difference from the release with this feature level is intended."""
    return any(level < each.level and re.search(each.pattern, line) for each in CORRECTIONS)
