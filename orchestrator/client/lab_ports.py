"""Finds the ports of 127.0.0.1 that `lab forward` leads to a lab, for the links that commands print."""

from pathlib import Path

from orchestrator.client import labs

FORWARDER = "forwarder.cfg"  # in the run directory of a lab that forwards ports
HTTPS = 443


def forwarded(configuration: Path) -> dict[int, int]:
    """The hosts' port for each local port, by the forwarder's configuration."""
    try:
        lines = configuration.read_text().splitlines()
    except OSError:
        return {}
    pairs = (line.removeprefix("listen ").split(":") for line in lines if line.startswith("listen "))
    return {int(local): int(target) for local, target in pairs}


def with_port(route: str) -> str:
    """Adds to `DOMAIN[/PATH]` the port of 127.0.0.1 that leads to it, if the command uses a lab."""
    domain, slash, path = route.partition("/")
    port = _https_port() if _leads_to_lab(domain) else None
    return route if port in (None, HTTPS) else f"{domain}:{port}{slash}{path}"


def needs_forwarding(domain: str) -> bool:
    """Whether the domain works only after `lab forward`."""
    return _leads_to_lab(domain) and _https_port() is None


def _leads_to_lab(domain: str) -> bool:
    return bool(labs.in_use.get()) and f".{domain}".endswith(".localhost")


def _https_port() -> int | None:
    ports = forwarded(labs.RUN_ROOT / labs.in_use.get() / FORWARDER)
    return next((local for local, port in ports.items() if port == HTTPS), None)
