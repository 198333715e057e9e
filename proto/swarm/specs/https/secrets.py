"""The contents of the secrets that routes name: a certificate with its key, users with their password hashes, or a page. Pure.

Errors never quote the content, because they reach logs and viewers.
"""

import re
from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING

from swarm.basics.errors import InvalidArgument
from swarm.basics.names import some_of
from swarm.specs.networking.domains import WILDCARD
from swarm.specs.syntax.checks import in_field
from swarm.text.decoding import decoded, unix_lines
from swarm.v1.routes_pb2 import Route
from swarm.v1.types_pb2 import FileSpec

if TYPE_CHECKING:
    from cryptography.x509 import Certificate

MAX_USERS = 1000
MAX_BCRYPT_COST = 12  # proxies compute a hash for each request
MAX_ROUNDS = 100_000  # of SHA-crypt; HAProxy's watchdog ends the process if one hash takes seconds
MAX_PAGE = 32 << 10  # bytes; a response must fit into one buffer of HAProxy
MAX_CHAIN = 10  # certificates
MIN_RSA_BITS = 2048  # OpenSSL refuses shorter keys
_BLOCK = re.compile(r"-----BEGIN ([A-Z0-9 ]+)-----((?:[^-]|-(?!-))*)-----END \1-----")
_USER = re.compile(r"[A-Za-z0-9._@+-]{1,64}")
_BCRYPT = re.compile(r"\$2[aby]\$(0[4-9]|[1-3][0-9])\$[./A-Za-z0-9]{53}")
_SHA_CRYPT = re.compile(r"\$[56]\$(?:rounds=([1-9][0-9]{3,8})\$)?[./A-Za-z0-9]{1,16}\$[./A-Za-z0-9]{43,86}")


def _text(data: bytes) -> str:
    """Decodes a secret whose format is ASCII.

    Their comments may have any bytes, and their own checks refuse a replaced byte elsewhere."""
    return unix_lines(decoded(data, "the content", "replace"))


def page_of(data: bytes) -> str:
    """Decodes a secret as a web page.

    It accepts only HTML, so that a wrong name publishes no password. Raises InvalidArgument."""
    page = decoded(data, "the page")
    if not re.match(r"(?i)\s*<(!doctype html|html)", page):
        raise InvalidArgument("a page is public, so it must be HTML that begins with <!DOCTYPE html> or <html>")
    if (size := len(page.encode())) > MAX_PAGE:
        raise InvalidArgument(f"the page has {size} bytes, and at most {MAX_PAGE} are allowed; link to its images")
    return page


def users_of(data: bytes) -> dict[str, str]:
    """The hash of each user of an htpasswd file. Raises InvalidArgument."""
    users: dict[str, str] = {}
    for number, line in enumerate(map(str.strip, _text(data).splitlines()), 1):
        if not line or line.startswith("#"):
            continue
        name, colon, hashed = line.partition(":")
        bcrypt, sha = _BCRYPT.fullmatch(hashed), _SHA_CRYPT.fullmatch(hashed)
        if not colon or not _USER.fullmatch(name):
            raise InvalidArgument(f"line {number} is not NAME:HASH, with letters, digits and ._@+- in the name")
        if not bcrypt and not sha:
            raise InvalidArgument(f"line {number} has no bcrypt or SHA-crypt hash; make it with `htpasswd -nB NAME`")
        if bcrypt and int(bcrypt[1]) > MAX_BCRYPT_COST:
            raise InvalidArgument(f"the hash in line {number} is too slow; use a cost of at most {MAX_BCRYPT_COST}")
        if sha and int(sha[1] or 0) > MAX_ROUNDS:
            raise InvalidArgument(f"the hash in line {number} is too slow; use at most {MAX_ROUNDS} rounds")
        if name in users:
            raise InvalidArgument(f"line {number} repeats a user; remove one of the lines")
        users[name] = hashed
    if not 1 <= len(users) <= MAX_USERS:
        raise InvalidArgument(f"it has {len(users)} users; give 1 to {MAX_USERS} lines from `htpasswd -nB NAME`")
    return users


def pem_of(data: bytes) -> bytes:
    """The certificates and then the key, without empty lines and other text. Raises InvalidArgument."""
    chain, key = _blocks(data)
    return b"".join([*chain, key])


def _blocks(data: bytes) -> tuple[list[bytes], bytes]:
    chain, keys = [], []
    for kind, body in _BLOCK.findall(_text(data)):
        if "ENCRYPTED" in kind or "Proc-Type:" in body:
            raise InvalidArgument("its key has a password; remove that with `openssl pkey`")
        lines = re.findall(".{1,64}", re.sub(r"[^A-Za-z0-9+/=]", "", body))
        block = "\n".join([f"-----BEGIN {kind}-----", *lines, f"-----END {kind}-----\n"]).encode()
        if kind == "CERTIFICATE":
            chain.append(block)
        elif kind.endswith("PRIVATE KEY"):
            keys.append(block)
    if not 1 <= len(chain) <= MAX_CHAIN or len(keys) != 1:
        raise InvalidArgument(
            f"it needs a chain of certificates and one key as PEM (certificates: {len(chain)}, keys: {len(keys)}); "
            "make it with `cat fullchain.pem privkey.pem`"
        )
    return chain, keys[0]


def _names_of(data: bytes) -> list[str]:
    """The domains of a certificate that proxies can use. Raises InvalidArgument."""
    from cryptography import x509
    from cryptography.exceptions import UnsupportedAlgorithm
    from cryptography.hazmat.primitives.serialization import load_pem_private_key

    chain, key = _blocks(data)
    try:
        certificates = [x509.load_pem_x509_certificate(each) for each in chain]
        if load_pem_private_key(key, None).public_key() != certificates[0].public_key():
            raise InvalidArgument("its key does not belong to its first certificate, which must be the site's own")
        if any(map(_is_weak, certificates)):
            raise InvalidArgument(
                f"it is too weak; use RSA with {MIN_RSA_BITS} bits or ECDSA with P-256, and signatures with SHA-256"
            )
        names = certificates[0].extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except x509.ExtensionNotFound:
        return []
    except ValueError, UnsupportedAlgorithm, x509.DuplicateExtension, x509.InvalidVersion:
        raise InvalidArgument("a certificate or the key in it is damaged; copy the files again") from None
    return [name.lower() for name in names.get_values_for_type(x509.DNSName)]


def _is_weak(certificate: Certificate) -> bool:
    from cryptography.hazmat.primitives.asymmetric import ec, rsa

    key, digest = certificate.public_key(), certificate.signature_hash_algorithm
    if digest is not None and digest.name in ("md5", "sha1") and certificate.issuer != certificate.subject:
        return True
    if isinstance(key, ec.EllipticCurvePublicKey):
        return key.curve.name not in ("secp256r1", "secp384r1", "secp521r1")
    return not isinstance(key, rsa.RSAPublicKey) or key.key_size < MIN_RSA_BITS


def check_contents(routes: Iterable[Route], secrets: Mapping[str, FileSpec]) -> None:
    """Raises InvalidArgument if the routes cannot use these secrets, which are given by name. Skips other secrets."""
    domains: dict[str, list[str]] = {}  # by secret
    lists: set[str] = set()
    pages: set[str] = set()
    for route in routes:
        domains.setdefault(route.certificate.name, []).append(route.domain)
        lists.add(route.basic_auth.name)
        pages.add(route.page.name)
    for name in sorted(secrets.keys() & {*domains, *lists, *pages}):
        with in_field(f'secret "{name}"'):
            if secrets[name].template_driver:
                raise InvalidArgument("it is a template, and only tasks render those; give the route a plain secret")
            if name in lists:
                users_of(secrets[name].data)
            if name in pages:
                page_of(secrets[name].data)
            if name in domains:
                _check_covered(domains[name], _names_of(secrets[name].data))


def _check_covered(domains: Iterable[str], names: list[str]) -> None:
    for domain in domains:
        if domain not in names and WILDCARD + domain.partition(".")[2] not in names:
            listed = some_of([repr(name[:80]) for name in names], 3) if names else "no domain (subjectAltName)"
            raise InvalidArgument(f"its certificate is for {listed}, not for {domain}; use one that covers the domain")
