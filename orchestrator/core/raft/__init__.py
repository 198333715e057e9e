"""The replicated log: `pysyncobj` with our own journal, transport, snapshots and a corrected core.

Read `core` first: it lists the steps of one iteration (*tick*) of the Raft loop. The manager's process runs the log through
`node.RaftNode`.

This package imports only `orchestrator.core.consensus` and `swarm`. docs/internals/raft.md describes its guarantees.
"""

import socket

_ntop = socket.inet_ntop
import pysyncobj.syncobj  # noqa: F401

socket.inet_ntop = _ntop  # undo the library's replacement, which works on Windows only

# ruff: noqa: E402 – only now: they import the library as well
from orchestrator.core.raft.config import RaftConfig, Timings
from orchestrator.core.raft.node import RaftNode

__all__ = ["RaftConfig", "RaftNode", "Timings"]
