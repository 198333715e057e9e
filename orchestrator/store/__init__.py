"""The replicated state of the cluster: tables, snapshots, transactions and watches. Only committed entries change it.

Begin with `snapshot`, which readers use, and `transactions`, which writers use. It imports only `orchestrator.consensus`
and `swarm`. See docs/internals/managers.md#the-store.
"""

from orchestrator.store import kinds
from orchestrator.store.changes import (
    Change,
    Create,
    Remove,
    SetDesiredState,
    SetTaskStatus,
    Update,
    merge_changes,
    split_changes,
)
from orchestrator.store.decisions import Decision, earliest
from orchestrator.store.kinds import Key, Kind, key_of, kind_of
from orchestrator.store.objects import StoreObject, copy_of
from orchestrator.store.snapshot import ObjectChange, Snapshot
from orchestrator.store.store import Store
from orchestrator.store.transactions import MAX_ENTRY_BYTES, Result, Transactions
from orchestrator.store.watch import Events, Watch

__all__ = [
    "MAX_ENTRY_BYTES",
    "Change",
    "Create",
    "Decision",
    "Events",
    "Key",
    "Kind",
    "ObjectChange",
    "Remove",
    "Result",
    "SetDesiredState",
    "SetTaskStatus",
    "Snapshot",
    "Store",
    "StoreObject",
    "Transactions",
    "Update",
    "Watch",
    "copy_of",
    "earliest",
    "key_of",
    "kind_of",
    "kinds",
    "merge_changes",
    "split_changes",
]
