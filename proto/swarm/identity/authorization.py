"""Decides who may do what: `allowed(caller, action, target)`. No other code compares roles to grant a right. Pure.

An action is the full name of a gRPC method, or an `Action`. Anything that the tables lack is denied. `peers.Role` defines the
roles. The handlers check which objects a node may touch (its own session, its own tasks), with `servers.current_peer()`.

Users never call a node's agent themselves. A manager relays their calls (`RELAYED`), or Docker's TCP port does
(`Peer.relayed`). Both ways follow one rule: viewers may call the methods in `_READS_OF_NODES`, and administrators all.

Members of teams may call the methods in `_MEMBERS_VIEW` and `_MEMBERS_DEPLOY`. The manager's `teams` package decides
for which objects.
"""

import enum
from typing import Any, NamedTuple

from swarm.basics.errors import PermissionDenied, Unauthenticated
from swarm.identity.peers import Peer, Role


class Action(enum.StrEnum):
    """The actions that are not gRPC methods. A value completes the sentence "The caller may …"."""

    USE_DOCKER_PORT = "use Docker's API"
    CHANGE = "change anything"
    SEE_SENSITIVE = "see passwords, or the arguments and environment of processes"  # `redaction` hides them otherwise
    EXPORT_CA_KEY = "copy the key of the swarm's CA"  # the target holds the `ClusterSpec`
    ACT_AS_MANAGER = "act as a manager"


class ActionTarget(NamedTuple):
    """The object of an action: its kind, such as `secret`, and its spec if the caller of `allowed` has it."""

    kind: str
    spec: Any = None


_READ = frozenset({Role.VIEWER, Role.ADMIN, Role.MANAGER, Role.LOCAL})
_WRITE = frozenset({Role.ADMIN, Role.MANAGER, Role.LOCAL})
_NODE = frozenset({Role.WORKER, Role.MANAGER})
_MANAGER = frozenset({Role.MANAGER})
_MANAGER_OR_LOCAL = frozenset({Role.MANAGER, Role.LOCAL})
_LOCAL = frozenset({Role.LOCAL})
_ANONYMOUS = frozenset({Role.ANONYMOUS})

_CONTROL = "/swarm.v1.Control/"
_IMAGES = "/swarm.v1.Images/"
_LOCAL_NODE = "/swarm.v1.LocalNode/"
_NODE_CONTAINERS = "/swarm.v1.NodeContainers/"

_CONTAINER_READS = ("Get", "List", "Wait", "Changes", "Events", "GetNetwork", "ListNetworks")
_CONTAINER_CALLS = (
    *_CONTAINER_READS,
    "Create", "Start", "Stop", "Restart", "Signal", "Pause", "Unpause", "Rename", "Update", "Remove", "Commit",
    "Export", "ReadFiles", "WriteFiles", "CreateNetwork", "RemoveNetwork", "Connect", "Disconnect", "CreateVolume",
)  # fmt: skip
_IMAGE_CALLS = (
    "Solve",
    "Pull",
    "Push",
    "PushIndex",
    "List",
    "Inspect",
    "Tag",
    "Remove",
    "Prune",
    "Import",
    "Load",
    "FindLayers",
    "Upload",
    "Save",
    "Resolve",
)

# The methods of managers that relay a call, and the method of the node that gets it.
RELAYED = {
    **{"/swarm.v1.BuildHost/" + method: _IMAGES + method for method in _IMAGE_CALLS},
    **{"/swarm.v1.Containers/" + method: _NODE_CONTAINERS + method for method in _CONTAINER_CALLS},
    "/swarm.v1.Containers/Open": "/swarm.v1.NodeInside/Connect",
    "/swarm.v1.Containers/Look": "/swarm.v1.NodeInside/Look",
    "/swarm.v1.Containers/Logs": "/swarm.v1.NodeAgent/TaskLogs",
}
_READS_OF_NODES = frozenset((
    *(_NODE_CONTAINERS + method for method in _CONTAINER_READS),
    _IMAGES + "List", _IMAGES + "Inspect", _LOCAL_NODE + "GetState",
    "/swarm.v1.NodeVolumes/List", "/swarm.v1.NodeInside/Look", "/swarm.v1.NodeAgent/TaskLogs",
    "/swarm.v1.NodeSystem/GetDiskUsage", _IMAGES + "ListBuildCache",
))  # fmt: skip


def _relayed_for(method: str) -> frozenset[Role]:
    """The roles for which a node's method is called."""
    return _READ if method in _READS_OF_NODES else _WRITE


_ACTIONS: dict[str, frozenset[Role]] = {
    Action.USE_DOCKER_PORT: frozenset({Role.ADMIN, Role.VIEWER}),
    Action.CHANGE: _WRITE,
    Action.SEE_SENSITIVE: _WRITE | _NODE,
    Action.EXPORT_CA_KEY: _MANAGER_OR_LOCAL,
    Action.ACT_AS_MANAGER: _MANAGER,
}

ALLOWED: dict[str, frozenset[Role]] = {
    **{
        _CONTROL + method: _READ
        for method in (
            "GetInfo", "GetCluster", "ListNodes", "GetNode", "ListServices", "GetService", "WatchService", "ServiceLogs",
            "ListTasks", "GetTask", "ListRevisions", "ListNetworks", "GetNetwork", "ListObjects", "GetObject",
            "ListVolumes", "ListServiceHealth", "ListPublishedImages", "ListImageHosts", "ListRoutes", "GetSiteAuthority",
            "GetStack", "WatchRelease",
        )
    },
    **{
        _CONTROL + method: _WRITE
        for method in (
            "UpdateCluster", "GetJoinTokens", "RotateJoinToken", "GetUnlockKey", "RotateUnlockKey", "IssueCertificate",
            "RevokeCertificate", "RenewSiteCertificate", "TestSiteCertificate", "SaveSnapshot",
            "UpdateNode", "RemoveNode", "CreateService", "UpdateService", "RemoveService", "CreateNetwork", "RemoveNetwork",
            "CheckImages", "CheckStack", "CheckLogin", "TransferLeadership", "VerifyImage",
            "CreateObject", "UpdateObject", "RemoveObject", "RotateAuthority", "SetServiceStopped", "RebalanceServices",
            "MoveVolume", "ListDepartures",
            "RemoveVolume", "TransferVolume", "PromoteVolume", "MoveService", "ListBackups", "RequestBackup",
            "DeployStack", "StageReleaseFile", "RollBackStack", "ApproveStack", "ForgetStack", "AbandonDeployment",
            "RestoreStack", "CreateOneOff", "RemoveVolumeCopy", "PublishImage", "UnpublishImage",
        )
    },
    **{"/swarm.v1.Overview/" + method: _READ for method in ("GetStatus", "GetTraffic", "ExplainService", "ListEvents")},
    "/swarm.v1.Overview/GetForecast": _READ,
    "/swarm.v1.Overview/GetMaintenance": _READ,
    **{_CONTROL + method: _READ for method in ("GetPlugin", "ListPlugins")},
    **{_CONTROL + method: _WRITE for method in ("CheckPlugin", "InstallPlugin", "UpdatePlugin", "RemovePlugin")},
    _CONTROL + "GetAgeKey": _READ,
    _CONTROL + "DecryptDataKey": _WRITE,
    _CONTROL + "ReportRestore": _MANAGER,
    "/swarm.v1.Overview/RecordEvent": _MANAGER,
    "/swarm.v1.Overview/ListAudit": _WRITE,
    "/swarm.v1.Overview/ReportAudit": _NODE | _LOCAL,
    "/swarm.v1.Overview/Notify": _WRITE,
    "/swarm.v1.Overview/GetUsageHistory": _READ,
    "/swarm.v1.Overview/GetDashboard": _READ,
    "/swarm.v1.Overview/SetMonitoring": _WRITE,
    "/swarm.v1.Overview/ListTeamUsage": _READ,
    "/swarm.v1.NodeUsage/GetUsageHistory": _MANAGER_OR_LOCAL,
    "/swarm.v1.NodeUsage/GetFromPrometheus": _MANAGER_OR_LOCAL,
    "/swarm.v1.NodeUsage/ScrapeTask": _MANAGER_OR_LOCAL,
    "/swarm.v1.Metrics/Scrape": _MANAGER_OR_LOCAL,
    "/swarm.v1.ManagerLock/Unlock": _LOCAL,
    "/swarm.v1.Dispatcher/Session": _NODE,
    "/swarm.v1.Dispatcher/ListVolumeUsers": _NODE,
    "/swarm.v1.Dispatcher/CheckLeave": _NODE,
    "/swarm.v1.DispatcherRelay/Relay": _MANAGER,
    "/swarm.v1.SessionReads/Read": _MANAGER,
    "/swarm.v1.ManagerState/Hash": _MANAGER,
    "/swarm.v1.ManagerState/GetTime": _MANAGER,
    "/swarm.v1.Certificates/Renew": _NODE,
    **{"/swarm.v1.Raft/" + method: _MANAGER for method in ("Exchange", "InstallSnapshot")},
    **{"/swarm.v1.RaftMembership/" + method: _MANAGER for method in ("Join", "Leave", "List")},
    "/swarm.v1.Enrolment/Join": _ANONYMOUS,
    "/swarm.v1.Enrolment/Rejoin": _ANONYMOUS,
    **{"/swarm.v1.UserLogin/" + method: _ANONYMOUS for method in ("GetLoginOptions", "StartLogin", "LogIn")},
    "/swarm.v1.Users/WhoAmI": _READ | {Role.USER},
    "/swarm.v1.Users/ReportRefusal": _READ | {Role.USER},
    "/swarm.v1.Users/GetRights": _LOCAL,
    **{"/swarm.v1.Users/" + method: _WRITE | {Role.USER} for method in ("CreateLink", "LogOut")},
    **{"/swarm.v1.Users/" + method: _WRITE for method in ("Invite", "ListCredentials", "ListAccess", "RevokeCredentials")},
    "/swarm.v1.Users/CheckProvider": _WRITE,
    "/swarm.v1.SiteLogin/CreateSiteCode": frozenset({Role.USER, Role.ADMIN}),
    "/swarm.v1.SiteLogin/RedeemSiteCode": _ANONYMOUS,
    "/swarm.v1.Webhooks/TriggerPoll": _ANONYMOUS,
    "/swarm.v1.Enrolment/GetSource": _NODE,
    "/swarm.v1.NodeAgent/TaskLogs": _MANAGER_OR_LOCAL,
    "/swarm.v1.NodeAgent/FindLogs": _MANAGER_OR_LOCAL,
    "/swarm.v1.NodeAgent/AskRoute": _MANAGER,
    "/swarm.v1.NodeVolumes/Clone": _MANAGER,
    "/swarm.v1.NodeVolumes/CloneTogether": _MANAGER,
    "/swarm.v1.NodeVolumes/BackUpTogether": _MANAGER,
    "/swarm.v1.NodeVolumes/CheckBackups": _MANAGER,
    "/swarm.v1.NodeProxy/GetTraffic": _MANAGER_OR_LOCAL,
    "/swarm.v1.NodeCopies/Receive": _NODE,
    "/swarm.v1.NodeCopies/Complete": _NODE,
    "/swarm.v1.NodeCopies/Checksum": _NODE,
    "/swarm.v1.NodeCopies/UpdateComparison": _NODE,
    **{"/swarm.v1.ImageTracker/" + method: _NODE for method in ("Locate", "ResolveName", "AuthorizeTransfer")},
    "/swarm.v1.ImageTracker/Permit": _MANAGER,
    "/swarm.v1.ImagePeers/Fetch": _NODE,
    "/swarm.v1.ImagePeers/Find": _MANAGER,
    **{"/swarm.v1.NodeVolumes/" + method: _MANAGER_OR_LOCAL for method in ("List", "Find", "Remove", "Transfer")},
    **{"/swarm.v1.NodeVolumes/" + method: _MANAGER_OR_LOCAL for method in ("BackUp", "ListBackups", "RemoveCopy")},
    **{method: _relayed_for(target) for method, target in RELAYED.items()},
    **{_NODE_CONTAINERS + method: _MANAGER_OR_LOCAL for method in _CONTAINER_CALLS},
    **{_NODE_CONTAINERS + method: _LOCAL for method in ("Attach", "ReportEvent")},
    "/swarm.v1.Inside/Connect": _WRITE,
    **{"/swarm.v1.Inside/" + method: _READ for method in ("Look", "StreamLook")},
    **{"/swarm.v1.NodeInside/" + method: _MANAGER_OR_LOCAL for method in ("Connect", "Look")},
    **{"/swarm.v1.System/" + method: _READ for method in ("GetDiskUsage", "StreamDiskUsage", "ListContainers")},
    **{"/swarm.v1.System/" + method: _WRITE for method in ("Prune", "StreamPrune", "Diagnose", "StreamDiagnosis", "GetReport")},
    **{
        "/swarm.v1.NodeSystem/" + method: _MANAGER_OR_LOCAL
        for method in (
            "FindPortConflicts", "GetDiskUsage", "Prune", "Diagnose", "ExchangeProbes", "TryConnections", "GetReport",
            "GetRunning",
        )
    },
    **{_IMAGES + method: _MANAGER_OR_LOCAL for method in (*_IMAGE_CALLS, "CheckLogin", "ListBuildCache", "PruneBuildCache")},
    **{_LOCAL_NODE + method: _LOCAL for method in ("GetState", "Init", "Join", "Leave", "Recover", "Restore")},
    _IMAGES + "VerifySignatures": _MANAGER_OR_LOCAL,
    _LOCAL_NODE + "CheckRestore": _LOCAL,
    _LOCAL_NODE + "Rejoin": _LOCAL,
}  # fmt: skip


def plain_calls(kind: str) -> dict[tuple[str, str], frozenset[Role]]:
    """The rows for one kind of object in `ALLOWED_KINDS`."""
    return {
        **{(_CONTROL + method, kind): _READ for method in ("ListObjects", "GetObject")},
        **{(_CONTROL + method, kind): _WRITE for method in ("CreateObject", "UpdateObject", "RemoveObject")},
    }


# The generic object methods serve many kinds. A caller needs permission for the method and for (method, kind).
ALLOWED_KINDS: dict[tuple[str, str], frozenset[Role]] = {
    row: roles
    for kind in ("secret", "config", "volume", "volume-pattern", "login", "team", "trust-rule", "source")
    for row, roles in plain_calls(kind).items()
}
ALLOWED_KINDS |= dict.fromkeys((*plain_calls("user"), *plain_calls("provider")), _WRITE)


# Their handlers show only the objects of the caller's teams.
_MEMBERS_VIEW = frozenset((
    *(
        _CONTROL + method
        for method in (
            "GetInfo", "GetCluster", "ListNodes", "GetNode", "ListServices", "GetService", "WatchService", "ServiceLogs",
            "ListTasks", "GetTask", "ListRevisions", "ListNetworks", "GetNetwork", "ListObjects", "GetObject",
            "ListVolumes", "ListServiceHealth", "ListPublishedImages", "ListImageHosts", "ListRoutes", "GetSiteAuthority",
            "GetStack", "WatchRelease",
        )
    ),
    *("/swarm.v1.Overview/" + method for method in ("GetStatus", "GetTraffic", "ExplainService", "ListEvents")),
    "/swarm.v1.Overview/GetForecast",
    "/swarm.v1.Overview/ListTeamUsage", _CONTROL + "GetAgeKey",
    "/swarm.v1.Overview/GetUsageHistory", "/swarm.v1.Overview/GetDashboard", "/swarm.v1.Inside/Look",
    "/swarm.v1.Inside/StreamLook",
))  # fmt: skip
# Of `Control`. Each needs a check in `orchestrator.api.members`.
DEPLOYING_CALLS = (
    "CreateService", "UpdateService", "RemoveService", "SetServiceStopped", "CreateOneOff", "CreateNetwork", "RemoveNetwork",
    "CreateObject", "UpdateObject", "RemoveObject", "CheckStack", "DeployStack", "StageReleaseFile", "RollBackStack",
    "ApproveStack", "ForgetStack", "AbandonDeployment", "RestoreStack",
    "CheckImages", "PublishImage", "UnpublishImage", "RemoveVolume", "ListBackups", "RequestBackup",
    "DecryptDataKey",
)  # fmt: skip
_MEMBERS_DEPLOY = frozenset((
    *(_CONTROL + method for method in DEPLOYING_CALLS),
    *(
        "/swarm.v1.BuildHost/" + method
        for method in ("Solve", "FindLayers", "Upload", "Inspect", "Tag", "Push", "PushIndex", "Remove")
    ),
    "/swarm.v1.Inside/Connect",
    Action.CHANGE,
))  # fmt: skip
_INSTEAD = {
    "/swarm.v1.BuildHost/List": "; `swarmctl image ls --swarm` lists your images",
    "/swarm.v1.Containers/List": "; `swarmctl service ls` lists your services",
    "/swarm.v1.Containers/Get": "; `swarmctl service inspect` shows a service",
    "/swarm.v1.BuildHost/Load": "; build the image with `swarmctl image build`, or push it to a registry",
}
_KINDS_OF_STACKS = ("secret", "config", "volume")
_KINDS_OF_TEAMS = (*_KINDS_OF_STACKS, "source", "volume-pattern")
# What `stack deploy` needs. A deployment from Git may do nothing else, whatever its role.
_SOURCES_MAY = frozenset((
    *(
        _CONTROL + method
        for method in (
            "GetInfo", "GetCluster", "ListNodes", "GetNode", "ListServices", "GetService", "ListTasks", "ListRevisions",
            "ListNetworks", "ListObjects", "GetObject", "ListVolumes", "ListPublishedImages", "ListImageHosts", "GetStack",
            "WatchRelease", "CheckStack", "CheckImages", "PublishImage", "StageReleaseFile", "DeployStack",
            "DecryptDataKey",
        )
    ),
    *("/swarm.v1.BuildHost/" + method for method in ("Solve", "Inspect", "Push", "PushIndex")),
    "/swarm.v1.Users/WhoAmI", Action.CHANGE, Action.SEE_SENSITIVE,
))  # fmt: skip


def is_team_member(caller: Peer) -> bool:
    """Whether the caller's rights end at the objects of their teams."""
    return caller.role is Role.USER


def allowed(caller: Peer, action: str, target: ActionTarget | None = None) -> bool:
    """Whether `caller` may do `action` to `target`. Without a target: to any object at all.

    A server asks twice: without the target before it reads the request, and with it if the right depends on the object."""
    if caller.followed_stack and not _source_may(action, target):
        return False
    if is_team_member(caller) and _member_may(caller, action, target):
        return True
    roles = _roles(action, target, relayed=caller.relayed)
    return caller.role in roles or caller.certified_role in roles  # a viewer who logged in may also log out


def is_for_viewers(method: str) -> bool:
    """Whether viewers may call the method, or have it relayed. Then it changes nothing in the swarm."""
    return Role.VIEWER in _roles(method, None, relayed=True)


def acts_as_user(caller: Peer, method: str) -> bool:
    """Whether the call is a user's, and not the swarm's own work. Anybody with a manager's certificate can make a user's."""
    return not caller.is_node or (caller.role is Role.MANAGER and Role.ADMIN in ALLOWED.get(method, ()))


def authorize(caller: Peer, action: str, target: ActionTarget | None = None) -> None:
    """Raises PermissionDenied or Unauthenticated unless `allowed`."""
    if allowed(caller, action, target):
        return
    if caller.role is Role.ANONYMOUS:
        raise Unauthenticated(f"{action} needs a certificate of the cluster")
    is_method = not isinstance(action, Action)
    doing = f"call {action}" if is_method else action
    if caller.followed_stack:
        raise PermissionDenied(f"a deployment from Git may only build images and submit a release, not {doing}")
    if is_team_member(caller):
        raise PermissionDenied(_refusal_of_member(caller, action, target))
    if caller.role is Role.VIEWER and Role.ADMIN in _roles(action, target, relayed=caller.relayed):
        refused = "change it or enter its containers" if is_method else action
        certificate = "an administrator's certificate comes from `swarmctl cert issue --role admin`"
        advice = "ask an administrator" if caller.session else certificate
        raise PermissionDenied(f"{caller.name!r} is a viewer, who may look at the swarm and not {refused}; {advice}")
    raise PermissionDenied(f"the role {caller.role.value} of {caller.name!r} may not {doing}")


def _source_may(action: str, target: ActionTarget | None) -> bool:
    return action in _SOURCES_MAY and (target is None or target.kind in _KINDS_OF_STACKS)


def _member_may(caller: Peer, action: str, target: ActionTarget | None) -> bool:
    if action == Action.SEE_SENSITIVE:  # then all that they see is theirs to change
        return bool(caller.deploys) and caller.deploys == caller.teams
    if action in _MEMBERS_VIEW:
        return bool(caller.teams) and (target is None or target.kind in (*_KINDS_OF_TEAMS, "team"))
    return bool(caller.deploys) and action in _MEMBERS_DEPLOY and (target is None or target.kind in _KINDS_OF_TEAMS)


def _refusal_of_member(caller: Peer, action: str, target: ActionTarget | None) -> str:
    remedy = "an administrator can change that with `swarmctl user update`"
    if action == Action.USE_DOCKER_PORT:
        return (
            "Docker's port serves a whole host, so it is closed to members; run `swarmctl docker-api` on your machine"
        )
    if not caller.teams:
        return f"{caller.name!r} is in no team; {remedy}"
    if action in _MEMBERS_DEPLOY and not caller.deploys:
        return f"{caller.name!r} may view and not deploy; {remedy}"
    return f"{caller.name!r} is a member of a team, and this needs an administrator{_INSTEAD.get(action, '')}"


def _roles(action: str, target: ActionTarget | None, *, relayed: bool) -> frozenset[Role]:
    if action == Action.EXPORT_CA_KEY and target is not None and target.spec.remote_snapshots:
        return _WRITE
    if isinstance(action, Action):
        return _ACTIONS[action]
    if target is not None and action.endswith(("Object", "Objects")):
        return ALLOWED_KINDS.get((action, target.kind), frozenset())
    roles = ALLOWED.get(action, frozenset())
    return _relayed_for(action) if relayed and roles in (_LOCAL, _MANAGER_OR_LOCAL) else roles
