"""Pebble, the ACME authority for tests, with the only DNS server that it asks."""

import json
import os
import socket
import subprocess
import time
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

from swarm.host.tls import client_context
from swarm.identity.keys import new_key_and_request
from swarm.identity.peers import Role

from orchestrator.core.identity.authority import RootAuthority, Subject
from tests.support.waiting import eventually


@dataclass(frozen=True)
class Pebble:
    directory: str
    ca_file: Path  # of its TLS server
    resolver: str
    root: str  # of the certificates that it issues, as PEM
    log: Path
    pid: int
    records: str  # the URL that changes the DNS server's records

    def dns(self, action: str, host: str, **values: object) -> None:
        """`action` is add-a, clear-aaaa, set-txt and so on."""
        body = json.dumps({"host": f"{host.rstrip('.')}.", **values}).encode()
        urllib.request.urlopen(f"{self.records}/{action}", body, timeout=30).close()

    def orders(self) -> int:
        return self.log.read_text().count("Added order")


@contextmanager
def running_pebble(directory: Path, address: str = "127.0.0.1", http_port: int = 80) -> Iterator[Pebble]:
    """Names have no records until a test adds them."""
    ca, keys = RootAuthority.create("pebble", time.time()), new_key_and_request("pebble")
    chain = ca.issue(keys.csr_pem, Subject("pebble", Role.SERVER, (address,)), now=time.time())
    for name, data in {"ca.pem": ca.certificate_pem, "chain.pem": chain, "key.pem": keys.key_pem}.items():
        (directory / name).write_bytes(data)
    with ExitStack() as stack:
        listeners = [stack.enter_context(socket.create_server((address, 0))) for _ in range(4)]
        acme, management, dns, records = (f"{address}:{each.getsockname()[1]}" for each in listeners)
    settings = {"listenAddress": acme, "managementListenAddress": management, "httpPort": http_port, "tlsPort": 443}
    settings |= {"certificate": "chain.pem", "privateKey": "key.pem"}
    (directory / "pebble.json").write_text(json.dumps({"pebble": settings}))
    unused = ("-http01=", "-https01=", "-tlsalpn01=", "-defaultIPv4=", "-defaultIPv6=")
    environment = {**os.environ, "PEBBLE_VA_NOSLEEP": "1", "PEBBLE_WFE_NONCEREJECT": "0", "PEBBLE_AUTHZREUSE": "0"}
    with ExitStack() as stack:
        log = stack.enter_context((directory / "pebble.log").open("ab"))
        for command in (
            ("pebble-challtestsrv", f"-dns01={dns}", f"-management={records}", *unused),
            ("pebble", "-config=pebble.json", f"-dnsserver={dns}"),
        ):
            process = stack.enter_context(
                subprocess.Popen(command, cwd=directory, env=environment, stdout=log, stderr=log)
            )
            stack.callback(process.kill)
        trust = client_context(str(directory / "ca.pem"))

        def root() -> str:
            for listener in (acme, dns, records):
                socket.create_connection((address, int(listener.partition(":")[2])), 30).close()
            with urllib.request.urlopen(f"https://{management}/roots/0", timeout=30, context=trust) as response:
                return str(response.read().decode())

        found = eventually(root, timeout=120)
        yield Pebble(
            f"https://{acme}/dir", directory / "ca.pem", dns, found, Path(log.name), process.pid, f"http://{records}"
        )
