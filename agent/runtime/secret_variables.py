"""Gives a container's processes the variables that are secrets, and keeps their values off the disk.

The values are in a file beside the container's other secrets, on a tmpfs. So a restarted agent still has them for `exec` and
health checks. The bundle's config.json has only the references. While the OCI runtime creates the container, that file is
a link to a complete copy on the tmpfs.
"""

import json
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any


class SecretVariables:
    """The variables of one container that hold secrets. `directory` holds its secrets. The methods raise OSError."""

    def __init__(self, directory: Path) -> None:
        self._values = directory / "variables.json"
        self._command = directory / "command.json"
        self._configuration = directory / "config.json"

    def save(self, values: Mapping[str, str], command: Sequence[str] = ()) -> None:
        """Stores the values in private files.

        `command` replaces the last words of the container's command line. It may contain the values."""
        _write_private(self._command, command)
        _write_private(self._values, values)

    def load(self) -> dict[str, str]:
        try:
            return dict(json.loads(self._values.read_text()))
        except FileNotFoundError:
            return {}

    def added_to(self, process: dict[str, Any]) -> dict[str, Any]:
        """The `process` of an OCI specification, with the values in place of the references."""
        variables = dict(entry.partition("=")[::2] for entry in process["env"]) | self.load()
        return {**process, "env": [f"{name}={value}" for name, value in variables.items()]}

    @contextmanager
    def revealed(self, configuration: Path, runtime_state: Path) -> Iterator[None]:
        """Lets the bundle's `configuration` have the values during the block."""
        if not self._values.exists():
            yield
            return
        text = configuration.read_text()
        document = json.loads(text)
        if command := json.loads(self._command.read_text()):
            document["process"]["args"][-len(command) :] = command
        _write_private(self._configuration, {**document, "process": self.added_to(document["process"])})
        plain = configuration.replace(configuration.with_suffix(".plain"))
        try:
            configuration.symlink_to(self._configuration.absolute())
            yield
            if (copy := runtime_state / configuration.name).exists():  # crun keeps one
                copy.write_text(text)
        finally:
            plain.replace(configuration)
            self._configuration.unlink()


def _write_private(path: Path, content: object) -> None:
    path.touch(mode=0o600)
    path.write_text(json.dumps(content))
