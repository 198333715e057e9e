"""Fetches the certificates of a TLS server without trusting them. A joining host looks among them for the CA whose
digest is in its token."""

import socket
import ssl

from swarm.basics.errors import InvalidArgument, Unavailable
from swarm.basics.names import MANAGER_TLS_NAME
from swarm.network.addresses import join_address
from swarm.text.host_names import in_ascii

CONNECT_TIMEOUT = 5.0  # seconds
MAX_CHAIN = 8  # certificates; the rest of a longer chain is ignored


def shown_chain(host: str, port: int) -> list[bytes]:
    """The server's certificates (DER), leaf first. Raises Unavailable if no TLS server responds, InvalidArgument if
    `host` is not a valid host name or address."""
    target = join_address(host, port)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    context.set_alpn_protocols(["h2"])  # gRPC servers require it
    try:
        with (
            socket.create_connection((in_ascii(host), port), timeout=CONNECT_TIMEOUT) as connection,
            context.wrap_socket(connection, server_hostname=MANAGER_TLS_NAME) as encrypted,
        ):
            return encrypted.get_unverified_chain()[:MAX_CHAIN]
    except TimeoutError as error:
        raise Unavailable(f"manager {target} did not answer within {CONNECT_TIMEOUT:g} s") from error
    except ssl.SSLError as error:
        raise Unavailable(f"at {target} there is no enrolment port of a swarm manager: {error.reason}") from error
    except UnicodeError as error:
        raise InvalidArgument(f"{target!r} is not an address: {host!r} is not the name or address of a host") from error
    except OSError as error:
        raise Unavailable(f"manager {target} is not reachable: {error.strerror or error}") from error
