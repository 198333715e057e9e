"""TLS settings for servers outside the swarm: registries, webhooks, log servers."""

import ssl


def client_context(authority: str | None = None, *, pem: str | None = None) -> ssl.SSLContext:
    """Trusts the CAs in the file `authority` or the text `pem`, or else those of the host. Raises OSError.

    By default, Python refuses a CA without a key usage, as `openssl req -x509` makes it. Docker, buildah and curl accept it."""
    context = ssl.create_default_context(cafile=authority, cadata=pem)
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    return context
