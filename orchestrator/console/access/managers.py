"""Where the console's calls go. It knows no local socket, which would make every caller an administrator."""

from swarm.identity.peers import TlsMaterial
from swarm.network.addresses import join_address, split_address
from swarm.specs.https.console import ConsoleSettings

from orchestrator.client.aio import AsyncCaller
from orchestrator.client.target import Endpoint

CALL_TIMEOUT = 30.0  # seconds; a manager may ask an identity provider


class ManagerEndpoints:
    def __init__(self, settings: ConsoleSettings) -> None:
        self.settings = settings
        self.anonymous = AsyncCaller(self._enrolment_ports)

    def endpoints(self, user: TlsMaterial) -> tuple[Endpoint, ...]:
        return tuple(Endpoint(address, address, in_memory=user) for address in self.settings.managers)

    def _enrolment_ports(self) -> list[Endpoint]:
        settings = self.settings
        addresses = (join_address(split_address(each)[0], settings.enrolment_port) for each in settings.managers)
        only_ca = TlsMaterial(b"", b"", settings.ca_pem.encode())
        return [Endpoint(address, address, in_memory=only_ca) for address in addresses]
