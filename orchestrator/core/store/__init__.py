"""The replicated state of the cluster: tables, snapshots, transactions and watches. Only committed entries change it.

Begin with `snapshot`, which readers use, and `transactions`, which writers use. This package imports only
`orchestrator.core.consensus` and `swarm`.

Objects are the protobuf messages of `types.proto`. Never change one that is in a snapshot; copy it first.
"""

from orchestrator.core.store import kinds
from orchestrator.core.store.changes import (
    Change,
    Create,
    Remove,
    SetDesiredState,
    SetTaskStatus,
    Update,
    merge_changes,
    split_changes,
)
from orchestrator.core.store.decisions import Decision, earliest
from orchestrator.core.store.kinds import Key, Kind, key_of, kind_of
from orchestrator.core.store.objects import StoreObject, copy_of
from orchestrator.core.store.snapshot import ObjectChange, Snapshot
from orchestrator.core.store.store import Store
from orchestrator.core.store.transactions import MAX_ENTRY_BYTES, Result, Transactions
from orchestrator.core.store.watch import Events, Watch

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
