"""Makes a lab's proxies reachable at a port of 127.0.0.1, as a load balancer in front of a real swarm would.

Browsers and curl resolve each name below `localhost` to that address by themselves. So `https://NAME.localhost:PORT`
needs no DNS and no entry in /etc/hosts. The forwarder is an HAProxy that passes TLS through.
"""

from __future__ import annotations

import contextlib
import socket
from pathlib import Path

from swarm.addresses import join_address
from swarm.errors import ResourceExhausted
from swarm.host import process

from orchestrator.lab import hosts
from orchestrator.lab.layout import LabLayout

PORTS = range(8443, 8463)  # not 443, which the machine's own web server may need
_CONFIGURATION = "forwarder.cfg"
# The proxies' own redirect to HTTPS would lead to port 443, so the forwarder answers plain HTTP itself.
_TEMPLATE = """global
  uid 65534
  gid 65534
  maxconn 400
defaults
  timeout connect 2s
  timeout client 1h
  timeout server 1h
frontend loopback
  bind fd@{descriptor}
  tcp-request inspect-delay 10s
  tcp-request content accept if HTTP or {{ req.ssl_hello_type 1 }}
  use_backend plain if HTTP
  default_backend proxies
backend plain
  mode http
  http-request redirect scheme https code 307
backend proxies
  retries {retries}
  option redispatch 1
  default-server check inter 1s rise 1
"""


async def start(layout: LabLayout) -> int:
    """Starts the forwarder on the first free port, unless it runs. Returns its port."""
    configuration = layout.run_directory / _CONFIGURATION
    port = configuration.with_suffix(".port")
    if hosts.process_with_argument(configuration) is None:
        with _listen() as listener:
            text = _TEMPLATE.format(descriptor=listener.fileno(), retries=len(layout.reachable))
            configuration.write_text(
                text + "".join(f"  server {h.name} {join_address(h.address, 443)}\n" for h in layout.reachable)
            )
            port.write_text(str(listener.getsockname()[1]))
            await process.run(["haproxy", "-D", "-f", configuration], pass_fds=[listener.fileno()])
    return int(port.read_text())


def _listen() -> socket.socket:
    for port in PORTS:
        with contextlib.suppress(OSError):
            return socket.create_server(("127.0.0.1", port))
    raise ResourceExhausted(f"the ports {PORTS[0]} to {PORTS[-1]} of 127.0.0.1 are all in use; free one and repeat")


def stop(run_directory: Path) -> None:
    """Stops the forwarder of a lab, even if the rest of the lab is gone."""
    pid = hosts.process_with_argument(run_directory / _CONFIGURATION)
    if pid is not None:
        hosts.kill([pid])
