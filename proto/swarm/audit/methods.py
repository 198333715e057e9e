"""Describes a gRPC call for the audit log. Pure.

A method counts as a change unless it is known to read, so a new method needs no code here. Of a request, only the names of its
targets reach the log.
"""

import re
from contextlib import suppress
from functools import cache
from typing import Any

from google.protobuf import any_pb2
from google.protobuf.message import DecodeError, Message

from swarm.basics.names import STACK_LABEL
from swarm.basics.packing import parsed_request, unpacked
from swarm.identity.authorization import RELAYED, is_for_viewers
from swarm.identity.redaction import program_of
from swarm.v1.audit_pb2 import AuditRecord

CHANGE, ACCESS, LOGIN, REFUSAL = TYPES = ("change", "access", "login", "refusal")

_READS = ("Get", "List", "Check", "Find", "Resolve", "Verify", "Try", "Exchange", "Report", "Who")
UNRECORDED = {  # anybody may call these, so they must not fill the log; each with the record that stands for it
    "/swarm.v1.UserLogin/StartLogin": "it stores nothing, and `LogIn` has the record",
    "/swarm.v1.UserLogin/LogIn": "it writes the record of a login itself, and a resumed session has had one",
    "/swarm.v1.SiteLogin/RedeemSiteCode": "`CreateSiteCode` has the record, with the user",
    "/swarm.v1.Webhooks/TriggerPoll": "it only advances a poll, and a deployment has its own record",
}
# These hand out credentials, or the data of containers.
_ACCESSES = (
    "Inside/Connect", "/Attach", "/Export", "/ReadFiles", "/Save", "/Transfer", "/TransferVolume",
    "/GetJoinTokens", "/GetUnlockKey", "/SaveSnapshot", "/GetReport", "/DecryptDataKey",
)  # fmt: skip
_NOUNS = {"NodeContainers": "container", "Images": "image", "NodeVolumes": "volume", "LocalNode": "swarm"}
_ACTIONS = {  # of the methods whose names users would not recognise
    "LogIn": "login", "LogOut": "logout", "WhoAmI": "user whoami", "Invite": "user invite", "RevokeCredentials": "user revoke",
    "ListCredentials": "user sessions", "CreateLink": "console open", "CreateSiteCode": "login", "RedeemSiteCode": "login",
    "Solve": "image build", "PushIndex": "image push", "ForgetStack": "stack remove", "CreateOneOff": "service run",
    "ServiceLogs": "service logs", "TaskLogs": "logs", "SetServiceStopped": "service update", "UpdateCluster": "swarm update",
    "BackUp": "volume backup", "RequestBackup": "volume backup", "Diagnose": "doctor", "ListAccess": "user list",
    "GetAgeKey": "team key", "DecryptDataKey": "stack decrypt", "StreamDiagnosis": "doctor", "StreamPrune": "system prune",
    "StageReleaseFile": "stack upload", "Unlock": "swarm unlock",
}  # fmt: skip
_VARIANTS = {  # a flag of the request, and the actions with and without it
    "Invite": ("reusable", "user token", "user invite"),
    "SetServiceStopped": ("stopped", "service stop", "service start"),
    "SetMonitoring": ("enabled", "monitoring enable", "monitoring disable"),
}
_OF_UPDATES = ("rollback", "promote")  # flags of `UpdateService` that are commands of their own
_NAMING = (
    "reference", "references", "name", "names", "target", "tags", "volume", "domain", "stack", "user", "host", "service_id",
)  # fmt: skip
_PARTS = ("opening", "options", "start", "spec")  # the messages in a request that may name its target
_OPENINGS = {"copy": "cp", "forward": "port-forward"}  # the others have the names of their commands


@cache
@cache
def type_of(method: str) -> str:
    """The type of the record that a successful call leaves. Empty if it leaves none."""
    method = RELAYED.get(method, method)
    if method.endswith(_ACCESSES):
        return ACCESS
    is_read = is_for_viewers(method) or method.rpartition("/")[2].startswith(_READS)
    return "" if is_read or method in UNRECORDED else CHANGE


def describe(method: str, request: Message | bytes | None) -> AuditRecord:
    """The record of a call with this first request. It has no type if the call has no effect."""
    method = RELAYED.get(method, method)
    message: Any = parsed_request(method, request)
    record = AuditRecord(type=type_of(method), action=_action(method, message), target=_target(message))
    opening = getattr(message, "opening", None)
    if opening is not None and (what := opening.WhichOneof("what")):
        record.action = _OPENINGS.get(what, what)
        command = " ".join(opening.exec.arguments or opening.debug.arguments)
        record.detail = program_of(command) or opening.copy.path or str(opening.forward.port or "")
    if getattr(message, "dry_run", False) or getattr(opening, "resume", False) or not getattr(message, "fix", True):
        record.type = ""
    return record


def _action(method: str, request: Any) -> str:
    """`service create` for `CreateService`, in the order of the commands' words."""
    service, _, name = method.rpartition(".")[2].partition("/")
    if service.endswith("Inside") and name == "Connect":
        return "exec"
    if name == "UpdateService" and (verb := next((each for each in _OF_UPDATES if getattr(request, each, False)), "")):
        return f"service {verb}"
    if name in _VARIANTS and request is not None:  # a call may be refused before its request is read
        flag, with_flag, without = _VARIANTS[name]
        return with_flag if getattr(request, flag) else without
    if name in _ACTIONS:
        return _ACTIONS[name]
    verb, *nouns = (word.lower() for word in re.findall("[A-Z][a-z]*", name.replace("RollBack", "Rollback")))
    noun = getattr(request, "kind", "") or "-".join(nouns) or _NOUNS.get(service, "system")
    return f"{noun} {verb}"


def _target(request: Any) -> str:
    if isinstance(request, any_pb2.Any):
        with suppress(DecodeError):
            return str(getattr(unpacked(request), "name", ""))
    if not isinstance(request, Message):
        return ""
    fields = {field.name: (field, value) for field, value in request.ListFields()}
    if request.DESCRIPTOR.name == "CheckStackRequest" and "services" in fields:
        return str(fields["services"][1][0].labels.get(STACK_LABEL, ""))
    for name in _NAMING:
        if name not in fields:
            continue
        field, value = fields[name]
        if field.type == field.TYPE_STRING:
            return ", ".join(value) if field.is_repeated else str(value)
    return next((_target(fields[name][1]) for name in _PARTS if name in fields), "")
