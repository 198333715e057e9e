"""Keeps the system call filters that crun has compiled. Compiling one takes a third of crun's time.

crun leaves the result in the container's state directory, and takes it back as an annotation (crun(1)).
A runtime that does neither compiles the filter of the specification, as always.
"""

import base64
import contextlib
from pathlib import Path
from typing import Any

MAX_FILTERS = 8  # most containers have the same one


class CompiledFilters:
    def __init__(self) -> None:
        self._known: list[tuple[dict[str, Any], str]] = []

    def _find(self, document: dict[str, Any]) -> str:
        return next((compiled for rules, compiled in self._known if rules == document["linux"].get("seccomp")), "")

    def added_to(self, document: dict[str, Any]) -> dict[str, Any]:
        """The OCI specification with its compiled filter, if that is known."""
        if compiled := self._find(document):
            return {**document, "annotations": {**document["annotations"], "run.oci.seccomp_bpf_data": compiled}}
        return document

    def learn(self, document: dict[str, Any], state: Path) -> None:
        """Keeps the seccomp filter that the runtime has compiled.

        `state`: the runtime's directory of a container that it has just created from `document`."""
        if (rules := document["linux"].get("seccomp")) and not self._find(document):
            with contextlib.suppress(OSError):
                compiled = base64.b64encode((state / "seccomp.bpf").read_bytes()).decode()
                self._known = [(rules, compiled), *self._known][:MAX_FILTERS]
