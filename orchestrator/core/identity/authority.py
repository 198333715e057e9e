"""The cluster's certificate authority. It creates its own key and certificate once, and issues those of nodes, users and
servers.

The authority sets every field of a certificate. From a signing request, it uses only the public key. `tls_names`
decides which names each kind of certificate carries. The subject contains the name (CN), the role (OU) and the
cluster's id (O). Certificates start to be valid an hour early, because the hosts' clocks differ.

The authority returns a chain with the new certificate and the CA's. A joining host looks for the CA in the chain that a
manager's server sends, so the CA's certificate must be in it.

Times are arguments, in seconds since the epoch. Managers call this module through `identity.signing`. Only the commands
that create or restore a cluster call it directly.
"""

import datetime
import ipaddress
import re
from dataclasses import dataclass

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.hazmat.primitives.asymmetric.types import CertificatePublicKeyTypes
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID
from swarm.basics.errors import InternalError, InvalidArgument
from swarm.basics.names import MANAGER_TLS_NAME, WORKER_TLS_NAME
from swarm.identity.keys import ders_of, pem_of
from swarm.identity.peers import BACKDATED_SECONDS, Role
from swarm.identity.tokens import JoinToken, ca_digest
from swarm.v1 import types_pb2

from orchestrator.validation.users import check_proves_no_node

DAY = 86400.0
CA_VALIDITY = 20 * 365 * DAY
NODE_VALIDITY = 90 * DAY
VALIDITY = 365 * DAY  # for users and servers
MAX_CSR_BYTES = 16 << 10
MAX_CA_BYTES = 32 << 10  # for a user's own CA certificate and key together
MAX_NAME = 64  # bytes: the limit of X.520 for a common name, as the library counts it
SMALLEST_RSA_KEY = 2048
_HOST_NAME = re.compile(r"(?=.{1,253}$)[a-z0-9_]([a-z0-9_-]{0,61}[a-z0-9_])?(\.[a-z0-9_]([a-z0-9_-]{0,61}[a-z0-9_])?)*")

_NODE_ROLES = {types_pb2.NODE_ROLE_MANAGER: Role.MANAGER, types_pb2.NODE_ROLE_WORKER: Role.WORKER}
_NODE_TLS_NAMES = {Role.MANAGER: MANAGER_TLS_NAME, Role.WORKER: WORKER_TLS_NAME}


@dataclass(frozen=True)
class Subject:
    """The owner of a certificate: a node (named by its id), a user, or a server with its host names and IP addresses."""

    name: str
    role: Role
    addresses: tuple[str, ...] = ()
    session: str = ""  # for `Role.USER`: `Peer.session`, a dot, and `Peer.session_index`

    @classmethod
    def node(cls, node_id: str, role: types_pb2.NodeRole.ValueType) -> Subject:
        return cls(node_id, _NODE_ROLES[role])


def tls_names(subject: Subject) -> tuple[str, ...]:
    """The alternative names (SANs) in the subject's certificate. Raises InvalidArgument if the subject may not have them.

    Peers recognise a node by its id and by the names `swarm-manager` and `swarm-worker`, so only nodes may have these.
    The rule also applies to the CN, because some TLS libraries check it if there are no alternative names.
    """
    if subject.name.lower().rstrip(".") in (MANAGER_TLS_NAME, WORKER_TLS_NAME, "localhost"):
        raise InvalidArgument(f"name: {subject.name!r} is reserved for the certificates of nodes; choose another")
    if subject.addresses and subject.role is not Role.SERVER:
        raise InvalidArgument("addresses: only a server's certificate carries addresses")
    if subject.role in _NODE_TLS_NAMES:
        return (subject.name, _NODE_TLS_NAMES[subject.role], "localhost")
    for field, name in (("name", subject.name), *(("addresses", address) for address in subject.addresses)):
        check_proves_no_node(field, name)
    if subject.role is Role.SERVER and not subject.addresses:
        raise InvalidArgument("addresses: a server's certificate needs at least one host name or IP address")
    if subject.role not in (Role.ADMIN, Role.VIEWER, Role.USER, Role.SERVER):
        raise InvalidArgument(f"role: the swarm issues no certificates with the role {subject.role.value!r}")
    return subject.addresses


class RootAuthority:
    """Signs the certificates of one cluster."""

    def __init__(
        self, cluster_id: str, certificate_pem: bytes, private_key_pem: bytes, cross_signed_pem: bytes = b""
    ) -> None:
        """The arguments after `cluster_id` are the fields of `CertificateAuthorityState`.

        Raises InternalError if the certificate or the key cannot be parsed, or if they do not match.
        """
        try:
            self._certificate = x509.load_pem_x509_certificate(certificate_pem)
            key = serialization.load_pem_private_key(private_key_pem, None)
        except (ValueError, TypeError) as error:
            raise InternalError(
                f"the swarm's stored CA is damaged, so no certificate can be issued: {error}"
            ) from error
        if (
            not isinstance(key, ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey)
            or key.public_key() != self._certificate.public_key()
        ):
            raise InternalError(
                "the swarm's CA certificate and private key do not belong together, so no certificate can be issued"
            )
        self._key = key
        self.certificate_pem = certificate_pem
        self._private_key_pem = private_key_pem
        self._cross_signed_pem = cross_signed_pem
        self.cluster_id = cluster_id

    @classmethod
    def create(cls, cluster_id: str, now: float, name: x509.Name | None = None) -> RootAuthority:
        """Creates a self-signed CA with an ECDSA P-256 key. `name` is its subject if it replaces another CA."""
        key = ec.generate_private_key(ec.SECP256R1())
        name = name or x509.Name(
            [
                x509.NameAttribute(NameOID.COMMON_NAME, "swarm-ca"),
                x509.NameAttribute(NameOID.ORGANIZATION_NAME, cluster_id),
            ]
        )
        # The path length allows a cross-signed successor.
        builder = new_certificate_builder(
            name, name, key.public_key(), now, now + CA_VALIDITY, is_ca=True, path_length=1
        )
        return cls(
            cluster_id, builder.sign(key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM), key_pem(key)
        )

    @classmethod
    def from_cluster(cls, cluster: types_pb2.Cluster) -> RootAuthority:
        """The CA that is stored in a cluster object."""
        ca = cluster.ca
        return cls(cluster.id, ca.certificate_pem, ca.private_key_pem, ca.cross_signed_pem)

    def state(self) -> types_pb2.CertificateAuthorityState:
        """This CA as the message that the cluster object stores."""
        return types_pb2.CertificateAuthorityState(
            certificate_pem=self.certificate_pem,
            private_key_pem=self._private_key_pem,
            cross_signed_pem=self._cross_signed_pem,
        )

    def cross_sign(self, successor: RootAuthority, now: float) -> RootAuthority:
        """Cross-signs the successor, so that members that still trust only this CA accept its certificates.

        The result is the successor, which adds the cross-signed certificate to each chain that it issues. Raises
        InvalidArgument if the successor cannot be the CA of a cluster.
        """
        theirs = successor._certificate
        _check_usable_as_ca(theirs, now)
        if theirs.subject != self._certificate.subject and _path_length(self._certificate) == 0:
            raise InvalidArgument(
                "the current CA's path length limit of 0 forbids signing a new CA with a different subject name; "
                "rotate once without --ca-cert, then again with it"
            )
        cross_signed = (
            x509.CertificateBuilder()
            .subject_name(theirs.subject)
            .issuer_name(self._certificate.subject)
            .public_key(theirs.public_key())
            .serial_number(x509.random_serial_number())
            .not_valid_before(_utc_datetime(now - BACKDATED_SECONDS))
            .not_valid_after(min(theirs.not_valid_after_utc, self._certificate.not_valid_after_utc))
            .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
            .add_extension(_key_usage(certificate_authority=True), critical=True)
            .add_extension(_subject_key_identifier(theirs), critical=False)
            .add_extension(_authority_key_identifier(self._certificate), critical=False)
            .sign(self._key, hashes.SHA256())
        )
        return RootAuthority(
            self.cluster_id,
            successor.certificate_pem + self.certificate_pem,
            successor._private_key_pem,
            cross_signed.public_bytes(serialization.Encoding.PEM),
        )

    def issue_node_certificate(
        self,
        csr_pem: bytes,
        node_id: str,
        role: types_pb2.NodeRole.ValueType,
        *,
        now: float,
        validity: float = NODE_VALIDITY,
    ) -> bytes:
        """Returns the node's new certificate and the CA's, in PEM. Raises InvalidArgument if the signing request is invalid."""
        return self.issue(csr_pem, Subject.node(node_id, role), now=now, validity=validity)

    def issue(self, csr_pem: bytes, subject: Subject, *, now: float, validity: float = VALIDITY) -> bytes:
        """Returns the subject's new certificate and the CA's, in PEM. `validity` is in seconds from `now`.

        Raises InvalidArgument if the signing request is invalid, or if the subject's name, role or addresses are not allowed.
        """
        name, names = subject.name, tls_names(subject)
        if not 0 < len(name.encode()) <= MAX_NAME or not name.isprintable():
            raise InvalidArgument(
                f"name: {name[:MAX_NAME]!r} must consist of printable characters, and be 1 to {MAX_NAME} bytes long"
            )
        public_key = verified_public_key_of_csr(csr_pem)
        # A certificate without alternative names belongs to a user and must not work for a server.
        usages = [ExtendedKeyUsageOID.CLIENT_AUTH] + ([ExtendedKeyUsageOID.SERVER_AUTH] if names else [])
        owner = x509.Name(
            [
                x509.NameAttribute(NameOID.COMMON_NAME, name),
                x509.NameAttribute(NameOID.ORGANIZATIONAL_UNIT_NAME, subject.role.value),
                x509.NameAttribute(NameOID.ORGANIZATION_NAME, self.cluster_id),
                *([x509.NameAttribute(NameOID.USER_ID, subject.session)] if subject.session else []),
            ]
        )
        until = min(now + validity, self._certificate.not_valid_after_utc.timestamp())
        builder = (
            new_certificate_builder(owner, self._certificate.subject, public_key, now, until, is_ca=False)
            .add_extension(x509.ExtendedKeyUsage(usages), critical=False)
            .add_extension(_authority_key_identifier(self._certificate), critical=False)
        )
        if names:
            alternatives = x509.SubjectAlternativeName([_alternative_name(alternative) for alternative in names])
            builder = builder.add_extension(alternatives, critical=False)
        certificate = builder.sign(self._key, hashes.SHA256())
        return certificate.public_bytes(serialization.Encoding.PEM) + self._cross_signed_pem + self.certificate_pem


def new_certificate_builder(
    subject: x509.Name,
    issuer: x509.Name,
    key: CertificatePublicKeyTypes,
    now: float,
    until: float,
    *,
    is_ca: bool,
    path_length: int | None = None,
) -> x509.CertificateBuilder:
    """A certificate builder with the fields that every certificate for a new key has."""
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(key)
        .serial_number(x509.random_serial_number())
        .not_valid_before(_utc_datetime(now - BACKDATED_SECONDS))
        .not_valid_after(_utc_datetime(until))
        .add_extension(x509.BasicConstraints(ca=is_ca, path_length=path_length), critical=True)
        .add_extension(_key_usage(certificate_authority=is_ca), critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key), critical=False)
    )


def key_pem(key: ec.EllipticCurvePrivateKey) -> bytes:
    """The private key as unencrypted PEM."""
    return key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )


def join_token(ca_pem: bytes, secret: str) -> str:
    """The join token for a secret.

    The token contains the digest of the CA that all members trust. During a rotation, this is the former CA."""
    return str(JoinToken(ca_digest(ders_of(ca_pem)[-1]), secret))


def create_successor(
    before: RootAuthority, certificate_pem: bytes, private_key_pem: bytes, now: float
) -> RootAuthority:
    """Returns the CA that replaces `before`, cross-signed by `before`.

    It has the given certificate and key of a user's own CA, or new ones if both are empty. Raises InvalidArgument if the given
    certificate or key is unusable.
    """
    if not certificate_pem and not private_key_pem:
        made = RootAuthority.create(before.cluster_id, now, before._certificate.subject)
    else:
        certificates = ders_of(certificate_pem)
        if len(certificates) != 1:
            raise InvalidArgument(
                "the CA certificate (--ca-cert) must be a single certificate in PEM; give only the CA's own, without its chain"
            )
        try:
            # Keep only the certificate: every node gets it, and the file may hold other text, even the key.
            made = RootAuthority(before.cluster_id, pem_of(certificates[0]), private_key_pem)
        except InternalError as error:
            raise InvalidArgument(
                "the CA's certificate or key cannot be used, or they do not match; "
                "give the CA's certificate and its private key, as PEM (the key must be ECDSA or RSA, and not encrypted)"
            ) from error
    return before.cross_sign(made, now)


def _check_usable_as_ca(certificate: x509.Certificate, now: float) -> None:
    """Raises InvalidArgument unless the certificate can sign others, has a strong key, and is valid from now for a year."""
    try:
        usage = certificate.extensions.get_extension_for_class(x509.KeyUsage).value
        able = usage.key_cert_sign and certificate.extensions.get_extension_for_class(x509.BasicConstraints).value.ca
        _subject_key_identifier(certificate)
    except x509.ExtensionNotFound:
        able = False
    if not able:
        raise InvalidArgument(
            "the certificate is not that of a CA: basic constraints, key usage (certificate signing) and a subject key "
            "identifier are needed"
        )
    key = certificate.public_key()
    if isinstance(key, rsa.RSAPublicKey) and key.key_size < SMALLEST_RSA_KEY:
        raise InvalidArgument(
            f"the CA's RSA key has only {key.key_size} bits, which TLS clients refuse; use at least {SMALLEST_RSA_KEY}"
        )
    if certificate.not_valid_before_utc > _utc_datetime(now):
        raise InvalidArgument(
            f"the CA certificate is not valid before {certificate.not_valid_before_utc:%Y-%m-%d %H:%M:%S} UTC; "
            "wait until then, or check the clock of the machine that created it"
        )
    if certificate.not_valid_after_utc < _utc_datetime(now + VALIDITY):
        raise InvalidArgument("the CA certificate expires within a year; use one that is valid for longer")


def _path_length(certificate: x509.Certificate) -> int | None:
    return certificate.extensions.get_extension_for_class(x509.BasicConstraints).value.path_length


def _subject_key_identifier(certificate: x509.Certificate) -> x509.SubjectKeyIdentifier:
    return certificate.extensions.get_extension_for_class(x509.SubjectKeyIdentifier).value


def _authority_key_identifier(certificate: x509.Certificate) -> x509.AuthorityKeyIdentifier:
    """The extension that identifies this CA's key in the certificates that it signs."""
    return x509.AuthorityKeyIdentifier.from_issuer_subject_key_identifier(_subject_key_identifier(certificate))


def verified_public_key_of_csr(csr_pem: bytes) -> CertificatePublicKeyTypes:
    """The public key of a signing request.

    Raises InvalidArgument if the request is too large, malformed or not signed with this key, or if the key's type or size is
    not supported.
    """
    if len(csr_pem) > MAX_CSR_BYTES:
        raise InvalidArgument(
            f"the signing request is larger than {MAX_CSR_BYTES} bytes; send only the request, in PEM"
        )
    try:
        request = x509.load_pem_x509_csr(csr_pem)
        valid, key = request.is_signature_valid, request.public_key()
    except (ValueError, TypeError, UnsupportedAlgorithm) as error:
        raise InvalidArgument(f"the signing request is not a PKCS 10 request in PEM: {error}") from error
    if not valid:
        raise InvalidArgument("the signing request is not signed with its own key; create a new request")
    if isinstance(key, rsa.RSAPublicKey) and key.key_size >= SMALLEST_RSA_KEY:
        return key
    if isinstance(key, ec.EllipticCurvePublicKey) and isinstance(key.curve, (ec.SECP256R1, ec.SECP384R1)):
        return key
    raise InvalidArgument(
        f"the signing request's key must be ECDSA P-256 or P-384, or RSA of at least {SMALLEST_RSA_KEY} bits"
    )


def _alternative_name(address: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(address))
    except ValueError:
        if not _HOST_NAME.fullmatch(address.lower()):
            raise InvalidArgument(f"addresses: {address!r} is neither a host name nor an IP address") from None
        return x509.DNSName(address.lower())


def _key_usage(*, certificate_authority: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=True,
        key_cert_sign=certificate_authority,
        crl_sign=certificate_authority,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        encipher_only=False,
        decipher_only=False,
    )


def _utc_datetime(seconds: float) -> datetime.datetime:
    return datetime.datetime.fromtimestamp(int(seconds), datetime.UTC)
