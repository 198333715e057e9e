"""Finds the Docker plugins that run on the host without swarmd. Each has a socket, or a file with its address."""

from collections.abc import Iterable
from pathlib import Path

from swarm.host.paths import is_dir, is_file
from swarm.specs.storage.volumes import DRIVER, is_driver_name

from agent.host.disk import entries_or_empty, text_or_empty
from agent.volumes.plugins.protocol import Endpoint, parse_json_with_lowercase_keys

MAX_FOUND = 16  # a node's description has a limited size


def discover(directories: Iterable[Path]) -> dict[str, Endpoint]:
    """Finds the plugins of all kinds in these directories, by name. If a name occurs twice, the earlier directory
    wins."""
    found: dict[str, Endpoint] = {}
    for directory in directories:
        for path in entries_or_empty(directory):
            files = [path / f"{path.name}.{kind}" for kind in ("sock", "spec", "json")] if is_dir(path) else [path]
            for endpoint in filter(None, map(_read_endpoint, files)):
                if is_driver_name(endpoint.name) and endpoint.name != DRIVER and len(found) < MAX_FOUND:
                    found.setdefault(endpoint.name, endpoint)
    return found


def _read_endpoint(path: Path) -> Endpoint | None:
    if path.suffix == ".sock" and path.is_socket():
        return Endpoint(path.stem, f"unix://{path}")
    if path.suffix == ".spec" and is_file(path):
        return Endpoint(path.stem, text_or_empty(path).strip())
    if path.suffix == ".json" and is_file(path):
        fields = parse_json_with_lowercase_keys(text_or_empty(path).encode()) or {}
        tls = fields.get("tlsconfig")
        return Endpoint(path.stem, str(fields.get("addr", "")), tls if isinstance(tls, dict) else {})
    return None
