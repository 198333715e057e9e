"""Finds the gaps through which Compose files would open a port, a path or a network that they mean to keep closed."""

from difflib import get_close_matches

from swarm.network.mesh import ENCRYPTED_OPTION
from swarm.specs.https.routes import LABEL, is_route_label
from swarm.specs.networking.options import HOST_BINDING, ICC, MASQUERADE

from orchestrator.stacks.compose.nodes import Entrance, Gap, Node, Problems
from orchestrator.stacks.compose.shapes import TRUTHS

_ISOLATION = {
    ICC: "services on this network would reach each other; leave it out, and give them separate networks",
    MASQUERADE: "services on this network would reach the outside; write internal: true instead",
}


def find_openings(model: Node, problems: Problems) -> None:
    services = model.value["services"].value
    for key, service in services.items():
        for port in service.child("ports").value or ():
            problems.gaps += _blank_address(key, port)
        if any(map(is_route_label, service.get("labels") or ())):
            message = f"{LABEL} and its guards have no effect here; write it under deploy.labels"
            problems.gaps.append(Gap(service.child("labels"), message, {key}, field="routes"))
    for name, network in (model.child("networks").value or {}).items():
        users = {key for key, service in services.items() if name in (service.get("networks") or ())}
        for option, node in (network.child("driver_opts").value or {}).items():
            if option == HOST_BINDING and node.value not in ("", "0.0.0.0"):
                message = f"ports would be open on all addresses; write the address in each, as {node.value}:8080:80"
                problems.gaps.append(Gap(node, message, users, lambda entrance: not entrance.route))
            elif option in _ISOLATION and not TRUTHS.get(str(node.value).lower(), True) and not network.get("internal"):
                problems.gaps.append(Gap(node, _ISOLATION[option], users))
            elif option != ENCRYPTED_OPTION and get_close_matches(option.lower(), [ENCRYPTED_OPTION], cutoff=0.8):
                problems.gaps.append(Gap(node, f"this would have no effect: do you mean {ENCRYPTED_OPTION}?", users))


def blank_variable(port: Node) -> str:
    """The unset variable that has left a port without its address, or else empty.

    A variable may also hold the address with its colon, as in `${BIND}8080:80`."""
    published = str(port.get("published") or "0")
    unset = port.child("host_ip").unset or (port.unset if published != "0" else ())
    return unset[0] if unset and not port.get("host_ip") and published.isdecimal() else ""


def _blank_address(service: str, port: Node) -> list[Gap]:
    if not (variable := blank_variable(port)):
        return []
    message = (
        f"the variable {variable} is not set, so the port would be open on all addresses; "
        "set it, or write the address 0.0.0.0 if you want that"
    )
    entrance = Entrance(port.get("target"), port.get("protocol"), int(port.get("published") or 0))
    return [Gap(port, message, {service}, entrance.__eq__)]
