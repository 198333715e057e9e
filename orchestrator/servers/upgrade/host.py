"""The steps of an upgrade on one server. All raise the errors of `Server.run`, and can be repeated."""

import json
import re
from dataclasses import replace
from pathlib import Path

from swarm.basics.errors import FailedPrecondition
from swarm.basics.names import STATE_DIRECTORY

from orchestrator.servers import hosts
from orchestrator.servers.installation import layout
from orchestrator.servers.package import PackageTarget
from orchestrator.servers.package.building import build_of
from orchestrator.servers.remote import Server
from orchestrator.servers.upgrade.plan import InspectedHost, Installed

NEEDED_BYTES = 500 << 20  # for the package, its files and a snapshot
TIMEOUT = 660.0  # seconds; longer than the timeouts of the commands, so that they can report their errors
_DAEMONS = f"^{layout.ROOT}/[^ ]+ -P ([^ ]+/swarmd|-m orchestrator.manager)( |$)"
# Another release runs this, so it may use only the entry point and a documented command.
_DESCRIBE = "-P -c 'from orchestrator.swarmctl import main; main()' version --format json"


def read_host(server: Server) -> InspectedHost:
    """Which node the server is, and what runs there. It also works while swarmd is down."""
    script = f"""
        echo "$(cat {layout.PACKAGED_VERSION})"
        echo "$(pgrep -u root -af '{_DAEMONS}' | tr '\\n' ' ')"
        echo "$(tr -d '\\n' <{STATE_DIRECTORY}/node.json)"
        {hosts.SWARMCTL} info --format json"""
    return parse_host(server.run(script, timeout=TIMEOUT, check=False).out)


def parse_host(text: str) -> InspectedHost:
    packaged, processes, record, info = [*text.split("\n", 3), "", "", ""][:4]
    recorded = re.search(r'"node_id": *"(\w+)"', record)
    try:
        document = json.loads(info)
    except ValueError:
        document = {}
    daemon, manager = (document.get("nodes") or [{}])[0], document.get("swarm") or {}
    return InspectedHost(
        node_id=daemon.get("node_id") or (recorded[1] if recorded else ""),
        daemon=daemon.get("version", ""),
        manager=manager["version"] if manager.get("leader_id") else "",
        packaged=build_of(packaged),
        running=frozenset(map(build_of, re.findall(rf"{layout.ROOT}/(\d[^/]*)/bin/python", processes))),
    )


def with_installed(server: Server, host: InspectedHost) -> InspectedHost:
    """Adds the versions that the host can switch between."""
    found, broken = {}, ""
    for link in (layout.CURRENT, layout.PREVIOUS):
        result = server.run(f"readlink {link}; {link}/bin/python {_DESCRIBE}", check=False)
        directory, _, document = result.out.partition("\n")
        if result.code:
            broken = directory or broken
            continue
        client = json.loads(document)["client"]
        is_packaged = Path(directory).parent == layout.ROOT
        version = build_of(Path(directory).name) if is_packaged else client["version"]
        found[link] = Installed(directory, version, client.get("feature_level", 0))
    return replace(host, current=found.get(layout.CURRENT), previous=found.get(layout.PREVIOUS), broken=broken)


def target_of(server: Server) -> PackageTarget:
    """The package that the server needs. Raises FailedPrecondition if it cannot take one."""
    facts = hosts.facts(server)
    if not facts.architecture or server.run("systemctl cat swarmd", check=False).code:
        raise FailedPrecondition("it lacks dpkg or the systemd unit swarmd; upgrade this host by hand")
    if facts.free_bytes < NEEDED_BYTES:
        raise FailedPrecondition(f"its disk has less than {NEEDED_BYTES >> 20} MiB free; make room")
    return facts.target


def go_back(server: Server, directory: str) -> None:
    # If the package's script has failed, the next run of apt would repeat it, and so upgrade the host again.
    server.run("SWARMCTL_KEEP_CURRENT=1 dpkg --configure swarmctl", timeout=TIMEOUT, check=False)
    server.run([*layout.INSTALL_PACKAGED, "--use", directory], timeout=TIMEOUT)


def unlock(server: Server, key: str) -> None:
    """Unlocks the server's manager. Does nothing if it is not locked, or not running yet."""
    server.run(f"{hosts.SWARMCTL} swarm unlock", stdin=f"{key}\n".encode(), timeout=TIMEOUT, check=False)
