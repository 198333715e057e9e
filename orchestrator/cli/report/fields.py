"""Decides what a bug report may contain of the swarm's objects. Pure.

Numbers, times, flags and enums stay. A text stays only if `_TEXTS` lists its field, so a new field is hidden until someone
adds it here. Sentences may quote a setting, so `Censor` also removes the hidden values from them.
"""

from collections.abc import Iterable
from typing import Any

from google.protobuf.message import Message
from swarm.host.report import HIDDEN, scrubbed

from orchestrator.cli.formatting.messages import Fields, UserKeys, as_json

_TEXTS = {
    kind: frozenset(names.split())
    for kind, names in {
        "Canary": "revision_id image failure",
        "ClosedPath": "node_id error",
        "ClosedTask": "task_id",
        "ContainerSpec": "image image_digest stop_signal capabilities_add capabilities_drop",
        "ContainerStatus": "container_id image_digest",
        "Event": "type action id",
        "Expectation": "front_id",
        "Finding": "type name problem short_problem advice kind severity",
        "FindingKey": "type name kind",
        "DiagnoseResponse": "nodes",
        "GetStatusResponse": "leader",
        "HostProblem": "kind problem advice",
        "Listener": "address",
        "LocalState": "state node_id cluster_id address managers message version",
        "LogDriver": "name",
        "ManagerInfo": "address",
        "MeshStatus": "error direct",
        "Mount": "target",
        "NetworkAttachment": "network_id address mac",
        "NetworkRepair": "reason",
        "Node": "id",
        "NodeDescription": "hostname os architecture engine_version kernel address data_path_address",
        "NodeSpec": "name",
        "NodeStatus": "message",
        "PortConfig": "host_ip",
        "Service": "id revision_id previous_revision_id",
        "ServiceSpec": "name",
        "ServiceSummary": "problem",
        "SiteBaseline": "service_id",
        "SiteWatch": "revision_id",
        "Task": "id service_id service_name revision_id node_id",
        "TaskStatus": "message error",
        "UpdateStatus": "message",
        "Verdict": "failure",
        "VirtualIp": "network_id address",
    }.items()
}
_EVENT_ATTRIBUTES = frozenset((
    "name", "service", "node", "exitCode", "error", "reason", "term", "leader", "state", "availability", "role", "image",
    "updatestate", "stopped", "replicas", "canary",
))  # fmt: skip
_SENTENCES = frozenset({"problem", "short_problem", "advice", "message", "error", "reason", "failure"})
_SETTINGS = frozenset({"env", "command", "args", "test", "labels", "engine_labels", "options"})
MIN_LENGTH = 6  # a shorter value, such as "true" or "8080", is a word of many sentences


class Censor:
    """Pass all objects to `documents`, and then all texts and documents to `cleaned`."""

    def __init__(self) -> None:
        self._hidden: set[str] = set()
        self._names: set[str] = set()

    def documents(self, messages: Iterable[Message]) -> list[Any]:
        """The allowed fields of each message, as JSON."""
        return [self._document(message, as_json(message)) for message in messages]

    def _document(self, message: Any, whole: dict[str, Any]) -> dict[str, Any]:
        kind = message.DESCRIPTOR.name
        kept: dict[str, Any] = {}
        for field, value in message.ListFields():
            name, shown = field.name, whole[field.name]
            values = shown if isinstance(shown, list) else [shown]
            if isinstance(shown, UserKeys):
                is_event = kind == "Event"
                kept[name] = {
                    key: text if is_event and key.partition(".")[0] in _EVENT_ATTRIBUTES else self._hide(name, text)
                    for key, text in shown.items()
                }
            elif isinstance(values[0], Fields):
                inner = list(map(self._document, value if field.is_repeated else [value], values, strict=False))
                kept[name] = inner if field.is_repeated else inner[0]
            elif field.type not in (field.TYPE_STRING, field.TYPE_BYTES):
                kept[name] = shown
            elif name in _TEXTS.get(kind, ()):
                kept[name] = shown.partition(":")[0] if name == "action" else shown  # `exec_start: COMMAND`
                self._names.update(() if name in _SENTENCES else values)
            else:
                for text in values:
                    self._hide(name, text)
                kept[name] = HIDDEN
        return kept

    def _hide(self, field: str, text: Any) -> str:
        if field in _SETTINGS:
            self._hidden.update((str(text), str(text).partition("=")[2], str(text).partition("://")[2]))
        return HIDDEN

    def cleaned(self, files: dict[str, Any]) -> dict[str, Any]:
        """Removes the hidden values from logs and from the sentences in documents. Names of objects stay."""
        names = "\n".join(self._names)
        values = sorted(
            (one for one in self._hidden if len(one) >= MIN_LENGTH and one not in names), key=len, reverse=True
        )

        def clean(value: Any, key: str) -> Any:
            if isinstance(value, dict):
                return {name: clean(inner, name) for name, inner in value.items()}
            if isinstance(value, list):
                return [clean(inner, key) for inner in value]
            if isinstance(value, str) and (key in _SENTENCES or key.endswith(".log")):
                value = scrubbed(value)
                for hidden in values:
                    value = value.replace(hidden, HIDDEN)
            return value

        return {name: clean(content, name) for name, content in files.items()}
