"""Makes `requests` trust the same CAs as the rest of the swarm.

The ACME client sends its HTTP requests with that library, and so does lexicon, the library for the APIs of DNS providers.
"""

from functools import cache
from typing import Any

import requests.sessions
from requests.adapters import HTTPAdapter
from swarm.host.tls import client_context


class TrustingAdapter(HTTPAdapter):
    """Verifies servers with the swarm's TLS context, `client_context`.

    The default context of urllib3 is stricter than curl, and ignores the host's CAs."""

    def __init__(self) -> None:
        super().__init__()
        self._context_for = cache(client_context)  # requests reuse a connection only if they have the same context

    def build_connection_pool_key_attributes(
        self, request: requests.PreparedRequest, verify: bool | str, cert: Any = None
    ) -> tuple[dict[str, Any], dict[str, Any]]:
        host, tls = super().build_connection_pool_key_attributes(request, verify, cert)
        if verify:
            tls["ssl_context"] = self._context_for(tls.get("ca_certs"))
        return host, tls


def install_default_adapter() -> None:
    """Makes `TrustingAdapter` the default for all new sessions of `requests` in this process.

    Lexicon's DNS providers make their own sessions, and take no settings for TLS."""
    requests.sessions.HTTPAdapter = TrustingAdapter  # type: ignore[attr-defined, assignment]
