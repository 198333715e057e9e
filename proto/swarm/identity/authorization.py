"""The one table of which role may call which method.

The keys are full method names. Nobody may call a method that is not in the table. `peers.Role` defines the roles. The
handlers check which objects a node may touch (its own session, its own tasks), with `servers.current_peer()`.
"""

from __future__ import annotations

from swarm.errors import PermissionDenied, Unauthenticated
from swarm.identity.peers import Peer, Role

_READ = frozenset({Role.VIEWER, Role.ADMIN, Role.MANAGER, Role.LOCAL})
_WRITE = frozenset({Role.ADMIN, Role.MANAGER, Role.LOCAL})
_NODE = frozenset({Role.WORKER, Role.MANAGER})
_MANAGER = frozenset({Role.MANAGER})
_MANAGER_OR_LOCAL = frozenset({Role.MANAGER, Role.LOCAL})
_LOCAL = frozenset({Role.LOCAL})
_ANYBODY = frozenset({Role.ANONYMOUS})

_CONTROL = "/swarm.v1.Control/"
_IMAGES = "/swarm.v1.Images/"
_LOCAL_NODE = "/swarm.v1.LocalNode/"

ALLOWED: dict[str, frozenset[Role]] = {
    **{
        _CONTROL + method: _READ
        for method in (
            "GetInfo", "GetCluster", "ListNodes", "GetNode", "ListServices", "GetService", "WatchService", "ServiceLogs",
            "ListTasks", "GetTask", "ListRevisions", "ListNetworks", "GetNetwork", "ListObjects", "GetObject",
            "ListVolumes", "ListServiceHealth",
        )
    },
    **{
        _CONTROL + method: _WRITE
        for method in (
            "UpdateCluster", "GetJoinTokens", "RotateJoinToken", "GetUnlockKey", "RotateUnlockKey", "IssueCertificate",
            "RevokeCertificate", "SaveSnapshot",
            "UpdateNode", "RemoveNode", "CreateService", "UpdateService", "RemoveService", "CreateNetwork", "RemoveNetwork",
            "CheckImages", "CheckStack", "CheckLogin",
            "CreateObject", "UpdateObject", "RemoveObject", "RotateAuthority", "SetServiceStopped", "RebalanceServices",
            "RemoveVolume", "TransferVolume", "PromoteVolume", "MoveService", "ListBackups", "RequestBackup",
            "RemoveVolumeCopy",
        )
    },
    **{"/swarm.v1.Overview/" + method: _READ for method in ("GetStatus", "ExplainService", "ListEvents")},
    "/swarm.v1.Overview/RecordEvent": _MANAGER,
    "/swarm.v1.Overview/Notify": _WRITE,
    "/swarm.v1.ManagerLock/Unlock": _LOCAL,
    "/swarm.v1.Dispatcher/Session": _NODE,
    "/swarm.v1.DispatcherRelay/Relay": _MANAGER,
    "/swarm.v1.Certificates/Renew": _NODE,
    **{"/swarm.v1.Raft/" + method: _MANAGER for method in ("Exchange", "InstallSnapshot")},
    **{"/swarm.v1.RaftMembership/" + method: _MANAGER for method in ("Join", "Leave", "List")},
    "/swarm.v1.Enrolment/Join": _ANYBODY,
    "/swarm.v1.NodeAgent/TaskLogs": _MANAGER_OR_LOCAL,
    "/swarm.v1.NodeCopies/Receive": _NODE,
    **{"/swarm.v1.NodeVolumes/" + method: _MANAGER_OR_LOCAL for method in ("List", "Remove", "Transfer")},
    **{"/swarm.v1.NodeVolumes/" + method: _MANAGER_OR_LOCAL for method in ("BackUp", "ListBackups", "RemoveCopy")},
    **{
        service + method: callers
        for service, looking, changing in (
            ("/swarm.v1.NodeContainers/", _MANAGER_OR_LOCAL, _MANAGER_OR_LOCAL), ("/swarm.v1.Containers/", _READ, _WRITE),
        )
        for callers, methods in (
            (looking, ("Get", "List", "Wait", "Changes", "Events", "GetNetwork", "ListNetworks")),
            (changing, (
                "Create", "Start", "Stop", "Restart", "Signal", "Pause", "Unpause", "Rename", "Update", "Remove", "Commit",
                "Export", "ReadFiles", "WriteFiles", "CreateNetwork", "RemoveNetwork", "Connect", "Disconnect",
                "CreateVolume",
            )),
        )
        for method in methods
    },
    "/swarm.v1.Containers/Logs": _READ,
    **{"/swarm.v1.Containers/" + method: _WRITE for method in ("Open", "Look")},  # processes show their arguments
    "/swarm.v1.NodeContainers/Attach": _LOCAL,
    "/swarm.v1.Inside/Connect": _WRITE,
    "/swarm.v1.Inside/Look": _READ,
    **{"/swarm.v1.NodeInside/" + method: _MANAGER_OR_LOCAL for method in ("Connect", "Look")},
    "/swarm.v1.System/GetDiskUsage": _READ,
    **{"/swarm.v1.System/" + method: _WRITE for method in ("Prune", "Diagnose")},
    **{
        "/swarm.v1.NodeSystem/" + method: _MANAGER_OR_LOCAL
        for method in ("FindPortConflicts", "GetDiskUsage", "Prune", "Diagnose", "ExchangeProbes")
    },
    **{
        service + method: callers
        for service, callers in ((_IMAGES, _MANAGER_OR_LOCAL), ("/swarm.v1.BuildHost/", _WRITE))
        for method in (
            "Build", "Pull", "Push", "List", "Inspect", "Tag", "Remove", "Prune", "Import", "Load", "Save", "Resolve",
        )
    },
    _IMAGES + "CheckLogin": _MANAGER_OR_LOCAL,
    **{_LOCAL_NODE + method: _LOCAL for method in ("GetState", "ListTasks", "Init", "Join", "Leave", "Recover", "Restore")},
}  # fmt: skip


def plain_calls(
    kind: str, *, read: frozenset[Role] = _READ, write: frozenset[Role] = _WRITE
) -> dict[tuple[str, str], frozenset[Role]]:
    """The rows for one kind of object in `ALLOWED_KINDS`."""
    return {
        **{(_CONTROL + method, kind): read for method in ("ListObjects", "GetObject")},
        **{(_CONTROL + method, kind): write for method in ("CreateObject", "UpdateObject", "RemoveObject")},
    }


# The generic object methods serve many kinds. A caller needs permission for the method and for (method, kind).
ALLOWED_KINDS: dict[tuple[str, str], frozenset[Role]] = {
    row: roles for kind in ("secret", "config", "volume", "login") for row, roles in plain_calls(kind).items()
}


def authorize(method: str, peer: Peer) -> None:
    """Raises PermissionDenied unless the table lets `peer` call `method`."""
    _check(method, peer, ALLOWED.get(method, frozenset()))


def authorize_kind(method: str, kind: str, peer: Peer) -> None:
    """Raises PermissionDenied unless the table lets `peer` call the generic method `method` for objects of `kind`."""
    _check(method, peer, ALLOWED_KINDS.get((method, kind), frozenset()))


def _check(method: str, peer: Peer, allowed: frozenset[Role]) -> None:
    if peer.role in allowed:
        return
    if peer.role is Role.ANONYMOUS:
        raise Unauthenticated(f"{method} needs a certificate of the cluster")
    if peer.role is Role.VIEWER and Role.ADMIN in allowed:
        raise PermissionDenied(
            f"{peer.name!r} is a viewer, who may look at the swarm and not change it "
            f"({method.rpartition('/')[2]}); an administrator's certificate comes from `swarmctl cert issue --role admin`"
        )
    raise PermissionDenied(f"the role {peer.role.value} of {peer.name!r} may not call {method}")
