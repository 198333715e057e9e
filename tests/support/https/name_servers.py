"""The name server of the zone `example.com`, and a resolver that never forgets an answer. Both are on 127.0.0.1."""

import contextlib
import functools
import threading
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from socketserver import BaseRequestHandler, UDPServer

import dns.flags
import dns.message
import dns.rcode
import dns.rrset

_DELEGATION = {("example.com.", "NS"): "ns.example.com.", ("ns.example.com.", "A"): "127.0.0.1"}


@dataclass
class Zone:
    port: int = 0
    resolver: str = ""  # IP:PORT
    records: dict[tuple[str, str], str] = field(default_factory=_DELEGATION.copy)  # by absolute name and type

    def answer(self, name: str, type_: str) -> list[dns.rrset.RRset] | None:
        """None if the name does not exist."""
        for owner in (name, f"*.{name.partition('.')[2]}"):
            if owned := {kind: value for (at, kind), value in self.records.copy().items() if at == owner}:
                return [dns.rrset.from_text(name, 60, "IN", kind, owned[kind]) for kind in {type_, "CNAME"} & {*owned}]
        return None


@contextlib.contextmanager
def _serving(answer: Callable[[str, str], list[dns.rrset.RRset] | None], flag: dns.flags.Flag) -> Iterator[int]:
    class Handler(BaseRequestHandler):
        def handle(self) -> None:
            data, listener = self.request
            response = dns.message.make_response(dns.message.from_wire(data))
            found = answer(str(response.question[0].name), response.question[0].rdtype.name)
            response.set_rcode(dns.rcode.NXDOMAIN if found is None else dns.rcode.NOERROR)
            response.answer, response.flags = found or [], response.flags | flag
            listener.sendto(response.to_wire(), self.client_address)

    with UDPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()
        try:
            yield server.server_address[1]
        finally:
            server.shutdown()


@contextlib.contextmanager
def running_zone() -> Iterator[Zone]:
    zone = Zone()
    with _serving(zone.answer, dns.flags.AA) as zone.port, _serving(functools.cache(zone.answer), dns.flags.RA) as port:
        zone.resolver = f"127.0.0.1:{port}"
        yield zone
