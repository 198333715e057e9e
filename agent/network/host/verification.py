"""Compares the kernel with what the data plane programmed, and describes the differences.

To compare nftables tables, `differing_parts` installs the expected table a second time: under another name, and dormant,
so that no packet passes it. The kernel's own listings of both tables are then comparable.

The functions run on a thread in the namespace that they look at.
"""

import re
import threading
from collections import Counter
from collections.abc import Iterable, Iterator
from dataclasses import replace

from swarm.basics.errors import InternalError

from agent.network.host.devices import BRIDGE_FILTER, filters_all_bridges, our_links
from agent.network.kernel.nft import Nft, NftContexts, remove_tables
from agent.network.kernel.ruleset import NftTable, removal, replacement
from agent.network.layout import COPY_SUFFIX, TABLE
from agent.network.overlay_plan import HostChanges, Overlay
from agent.network.wiring import Interface

_PART = re.compile(r"^\t(chain|set|map) (\w+) \{\n(.*?)^\t\}", re.MULTILINE | re.DOTALL)
# Recent versions of nft also count the elements.
_ADDED = re.compile(r"\t# count \d+|(?<=flags dynamic).*", re.DOTALL)
_comparing = threading.Lock()  # two comparisons of one table would share the copy


def differing_parts(nft: Nft, table: NftTable) -> list[str]:
    """The names of the table's chains and sets that are missing, wrong or unknown."""
    copy = replace(table, name=table.name + COPY_SUFFIX)
    create = f"add table {copy.identity}\n"
    with _comparing:
        try:
            nft.run(removal(copy) + replacement(copy).replace(create, f"{create.rstrip()} {{ flags dormant; }}\n"))
            expected = _parts(nft.run(f"list table {copy.identity}"))
            found = _parts(_listing(nft, table))
        finally:
            nft.run(removal(copy))
    return sorted(name for name in {*expected, *found} if expected.get(name) != found.get(name))


def remove_copies(contexts: NftContexts) -> None:
    """Removes what a process left that was killed in `differing_parts`."""
    with contexts.open() as nft, _comparing:
        remove_tables(nft, rf"{TABLE}\w*{COPY_SUFFIX}")


def table_differences(contexts: NftContexts, table: NftTable) -> list[str]:
    """One sentence if a table of the host is gone or was changed."""
    subject = f"the host's nftables table {table.identity}"
    with contexts.open() as nft:
        if not _listing(nft, table):
            return [f"{subject} is gone"]
        parts = differing_parts(nft, table)
    return [f"{subject} was changed ({', '.join(parts)})"] if parts else []


def _listing(nft: Nft, table: NftTable) -> str:
    try:
        return nft.run(f"list table {table.identity}")
    except InternalError:  # the table does not exist
        return ""


def _parts(listing: str) -> dict[str, list[str]]:
    """The words of each chain, and the sorted elements of each set: the kernel lists some sets in the order of insertion.
    Elements that the rules themselves added do not count."""
    return {
        name: text.split() if kind == "chain" else _elements(_ADDED.sub("", text))
        for kind, name, text in _PART.findall(listing)
    }


def _elements(text: str) -> list[str]:
    return sorted(" ".join(one.split()) for one in re.split("[,{}]", text))


def describe_changes(changes: HostChanges, overlays: Iterable[Overlay]) -> Iterator[str]:
    """Describes the changes that the kernel's overlay devices need."""
    names = {overlay.vni: overlay.name for overlay in overlays}
    for overlay in changes.added_overlays:
        yield f"the devices of network {overlay.name} are missing"
    for overlay in changes.changed_overlays:
        yield f"the devices of network {overlay.name} are incomplete or were changed"
    for vni in changes.removed_overlays:
        yield f"there are devices of a network with VXLAN id {vni} that this node does not need"
    rebuilt = {overlay.vni for overlay in (*changes.added_overlays, *changes.changed_overlays)}
    for vni, learning in changes.learning:
        if vni in names and vni not in rebuilt:
            yield f"learning was turned {'off' if learning else 'on'} for the tunnel device of network {names[vni]}"
    entries = [entry[0] for entry in (*changes.added_forwards, *changes.added_neighbours)]
    entries += [entry[0] for entry in (*changes.removed_forwards, *changes.removed_neighbours)]
    for vni, count in Counter(entries).items():
        if vni in names and vni not in rebuilt:
            yield f"{count} addresses of other nodes' containers in network {names[vni]} are missing or wrong"


def wrong_sysctls() -> Iterator[str]:
    if filters_all_bridges():
        yield f"the sysctl {BRIDGE_FILTER} is 1 instead of 0"


def disconnected_ports(interfaces: Iterable[Interface]) -> dict[str, str]:
    """Describes containers' interfaces that are gone, down or not on the bridge of their network, by port."""
    links = {link.name: link for link in our_links()}
    found = {}
    for interface in interfaces:
        port, bridge = links.get(interface.port), links.get(interface.bridge)
        if port is None or bridge is None or not port.up or port.master != bridge.index:
            state = "gone" if port is None else "not connected to its network"
            found[interface.port] = f"the interface {interface.address} of a container is {state}"
    return found
