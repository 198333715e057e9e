"""The lab's image registry: Debian's `docker-registry` in the switch namespace, secured by the cluster's TLS.

The cluster issues its certificate, and it only accepts clients with a certificate of the cluster. So every host of the
lab can pull the images that another host has pushed, and no other client can.
"""

import asyncio
import contextlib
import socket
import sys
from pathlib import Path

from swarm.basics.errors import DeadlineExceeded, InternalError
from swarm.host import process
from swarm.host.durable import write_atomically
from swarm.identity.peers import TlsFiles

from orchestrator.lab import hosts
from orchestrator.lab.layout import REGISTRY_PORT, LabHost, LabLayout

START_TIMEOUT = 120.0


def _directory(layout: LabLayout) -> Path:
    return layout.state_directory / "registry"


def exists(layout: LabLayout) -> bool:
    """Whether the lab has had a registry, whose images services may still name."""
    return _directory(layout).exists()


def _configuration(layout: LabLayout) -> str:
    directory = _directory(layout)
    return f"""version: 0.1
log:
  level: warn
storage:
  filesystem:
    rootdirectory: {directory / "data"}
  delete:
    enabled: true
http:
  addr: {layout.registry}
  tls:
    certificate: {directory / "node.pem"}
    key: {directory / "node.key"}
    clientcas:
      - {directory / "ca.pem"}
"""


async def issue_certificate(layout: LabLayout, manager: LabHost, ca_pem: bytes) -> None:
    """Lets the cluster sign the registry's certificate. `ca_pem` is the cluster's CA certificate.

    If another cluster signed the existing certificate, it is replaced, and the registry that uses it is stopped.
    """
    files = TlsFiles(_directory(layout))
    if files.are_stored() and files.ca.read_bytes() == ca_pem:
        return
    stop(layout.state_directory)
    program = Path(sys.executable).parent / "swarmctl"
    await process.run(
        [
            program, "--host", f"unix://{manager.control_socket}",
            "cert", "issue", "--role", "server", "--address", layout.registry_address,
            "--output", files.directory, "--force", "registry",
        ],
        timeout=300,
    )  # fmt: skip


def running(state_directory: Path) -> int | None:
    """The process id of the registry of the lab with this state directory. None if it does not run."""
    return hosts.process_with_argument(state_directory / "registry" / "registry.yml")


async def start(layout: LabLayout) -> None:
    """Starts the registry if it does not run, and waits until it accepts connections."""
    if running(layout.state_directory) is not None:
        return
    directory = _directory(layout)
    directory.mkdir(parents=True, exist_ok=True, mode=0o700)
    configuration = directory / "registry.yml"
    write_atomically(configuration, _configuration(layout).encode())
    log = layout.state_directory / "registry.log"
    program = hosts.spawn(
        ["docker-registry", "serve", str(configuration)],
        namespace=Path("/run/netns") / layout.switch_namespace,
        log=log,
        environment={"OTEL_TRACES_EXPORTER": "none"},
    )
    address = (layout.registry_address, REGISTRY_PORT)
    try:
        async with asyncio.timeout(START_TIMEOUT):
            while not await asyncio.to_thread(_accepts, address):
                if program.poll() is not None:
                    raise InternalError(f"the lab's registry exited at startup: {hosts.last_lines(log)}")
                await asyncio.sleep(0.05)
    except TimeoutError as error:
        raise DeadlineExceeded(
            f"the lab's registry does not listen on {layout.registry}: {hosts.last_lines(log)}"
        ) from error


def _accepts(address: tuple[str, int]) -> bool:
    with contextlib.suppress(OSError), socket.create_connection(address, timeout=1):
        return True
    return False


def stop(state_directory: Path) -> None:
    """Stops the registry of a lab, even if the rest of the lab is gone."""
    pid = running(state_directory)
    if pid is not None:
        hosts.kill([pid])
