"""Gives a gRPC server its renewed certificates while it runs."""

import time
from collections.abc import Callable

import grpc

from swarm.identity.peers import TlsMaterial

_RENEWAL_PAUSE = 0.05  # seconds


class ServerCertificates:
    """The certificates for new connections. gRPC asks for them on its own threads.

    `renewed` returns a configuration only if the certificate changed. gRPC frees the old configuration when it gets a
    new one, even while a handshake on another thread is about to use it. With a new configuration for every connection,
    a few hundred simultaneous connections crash the process. The pause before a change gives handshakes that already
    began the time to use the old one.
    """

    def __init__(self, source: Callable[[], TlsMaterial], *, with_clients: bool) -> None:
        self._source = source
        self._with_clients = with_clients
        self._shown = source()

    def configuration(self) -> grpc.ServerCertificateConfiguration:
        return grpc.ssl_server_certificate_configuration(
            [(self._shown.key, self._shown.certificate)],
            root_certificates=self._shown.ca if self._with_clients else None,
        )

    def renewed(self) -> grpc.ServerCertificateConfiguration | None:
        """The new configuration, or None if nothing changed."""
        tls = self._source()
        if tls == self._shown:
            return None
        time.sleep(_RENEWAL_PAUSE)
        self._shown = tls
        return self.configuration()
