"""Starts the DNS resolver (`dns.server`). Each `swarmd` recognizes a running resolver by this module's name."""

import asyncio
import socket
import sys
from pathlib import Path

from swarm.host import footprint, logs

from agent.network.dns.server import serve


def main() -> None:
    options = dict(zip(sys.argv[1::2], sys.argv[2::2], strict=True))
    ready_fd = int(options["--ready-fd"]) if "--ready-fd" in options else None
    inherited = [socket.socket(fileno=int(word)) for word in options.get("--sockets", "").split()]
    footprint.bound_heaps()
    logs.set_up(name="swarm-resolver")
    sys.exit(asyncio.run(serve(Path(options["--run-dir"]), Path(options["--resolv-conf"]), ready_fd, inherited)))


if __name__ == "__main__":
    main()
