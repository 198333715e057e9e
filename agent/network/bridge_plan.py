"""A network of this host alone, for containers that people run by hand."""

from __future__ import annotations

from dataclasses import dataclass

from agent.network.layout import local_bridge_name


@dataclass(frozen=True)
class LocalBridge:
    """The bridge of a local network. It has the attributes of an `Overlay` that containers need."""

    network_id: str
    name: str
    subnet: str
    host: str  # CIDR of the bridge, which is the gateway
    mtu: int
    internal: bool = False
    named: bool = True  # whether the names of its containers resolve
    vni: int = 0
    ingress: bool = False
    subnet6: str = ""  # empty without IPv6
    host6: str = ""

    @property
    def bridge(self) -> str:
        return local_bridge_name(self.network_id)

    @property
    def gateway(self) -> str:
        """Empty if the network has no way out."""
        return "" if self.internal else self.host
