"""Identifies peers, and keeps the files that prove a node's own identity.

The subject of a certificate identifies a peer: CN is the node's id (or a user's name), OU the role, O the cluster's
id, and UID the session of a user who logged in. Nothing else in a request is trusted. The local socket needs no certificate:
root and the group `swarm` can open it, and act as `Role.LOCAL`.
"""

import enum
import shutil
import tempfile
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from functools import lru_cache
from pathlib import Path
from typing import TYPE_CHECKING

from swarm.basics.errors import (
    CertificateOutdated,
    FailedPrecondition,
    PermissionDenied,
    ResourceExhausted,
    Unauthenticated,
    is_disk_full,
)
from swarm.host import durable
from swarm.host.paths import exists

if TYPE_CHECKING:
    from cryptography import x509

    from swarm.v1.types_pb2 import Cluster

BACKDATED_SECONDS = 3600.0  # certificates start this much before their issue, because hosts' clocks differ
JOINING_GRACE = 60.0  # seconds after a certificate's issue until every manager knows its node
LOG_IN_AGAIN = "ask an administrator for a new invitation, or run `swarmctl user login` if you use an identity provider"


class Role(enum.Enum):
    """The role of a peer. The value is the OU of its certificate."""

    MANAGER = "swarm-manager"
    WORKER = "swarm-worker"
    ADMIN = "swarm-admin"
    VIEWER = "swarm-viewer"
    USER = "swarm-user"  # logged in; has the rights of `Peer.teams`, or becomes ADMIN if the store says so
    SERVER = "swarm-server"  # a server beside the cluster, for example a registry; it may call nothing
    LOCAL = "local"  # the local socket; never in a certificate
    ANONYMOUS = "anonymous"  # the enrolment port; never in a certificate


@dataclass(frozen=True)
class Peer:
    """An authenticated caller."""

    name: str  # node id, user's name, or "local"
    role: Role
    cluster_id: str
    expires_at: float = float("inf")  # seconds since the epoch
    issued_at: float = 0.0  # seconds since the epoch; not backdated
    serial: str = ""  # serial number of the certificate, hexadecimal
    authority: str = ""  # the key that signed the certificate (see `authorities`); empty if it names none
    relayed: bool = False  # a client of Docker's TCP port, for whom that process calls the local sockets
    session: str = ""  # of a user who logged in: the id of the `Credential`
    session_index: int = 0  # replicas know the session from this log index on
    teams: frozenset[str] = frozenset()  # the names of the user's teams; from the store, not from the certificate
    deploys: frozenset[str] = frozenset()  # those of `teams` in which the user may deploy
    followed_stack: str = ""  # of a deployment from Git: all that it may deploy; from the store too

    @property
    def certified_role(self) -> Role:
        """The role before a manager has looked up the user's rights."""
        return Role.USER if self.session else self.role

    @property
    def is_user(self) -> bool:
        return self.role in (Role.ADMIN, Role.VIEWER, Role.USER)

    @property
    def is_node(self) -> bool:
        return self.role in (Role.MANAGER, Role.WORKER)

    def is_premature(self, now: float) -> bool:
        """Whether TLS refuses the certificate because it is not valid yet."""
        return now < self.issued_at - BACKDATED_SECONDS


LOCAL_PEER = Peer("local", Role.LOCAL, "")
ANONYMOUS_PEER = Peer("anonymous", Role.ANONYMOUS, "")


@lru_cache(maxsize=4096)
def peer_from_certificate(pem: bytes) -> Peer:
    """The peer that a verified certificate identifies. Raises Unauthenticated if the certificate is not one of ours."""
    from cryptography import x509  # imported late, because most commands do not need it
    from cryptography.x509.oid import NameOID

    try:
        certificate = x509.load_pem_x509_certificate(pem)
        name, unit, cluster_id = (
            _only_value(certificate.subject, oid)
            for oid in (NameOID.COMMON_NAME, NameOID.ORGANIZATIONAL_UNIT_NAME, NameOID.ORGANIZATION_NAME)
        )
        role = Role(unit)
        session, index = (
            _session_of(_only_value(certificate.subject, NameOID.USER_ID)) if role is Role.USER else ("", 0)
        )
        extensions = [extension.value for extension in certificate.extensions]
    except (ValueError, x509.InvalidVersion, x509.DuplicateExtension, x509.UnsupportedGeneralNameType) as error:
        raise Unauthenticated("the peer's certificate does not name a node, a role and a cluster of a swarm") from error
    if role in (Role.LOCAL, Role.ANONYMOUS):
        raise Unauthenticated(f"a certificate cannot carry the role {role.value}")
    expires_at = certificate.not_valid_after_utc.timestamp()
    issued_at = min(certificate.not_valid_before_utc.timestamp() + BACKDATED_SECONDS, expires_at)
    # Stored revocations name the serial number by its bytes in DER, which may begin with a zero.
    number = certificate.serial_number
    serial = number.to_bytes(number.bit_length() // 8 + 1, signed=True).hex()
    signer = next((each.key_identifier for each in extensions if isinstance(each, x509.AuthorityKeyIdentifier)), b"")
    if signer is None:
        raise Unauthenticated(f"the certificate of {name!r} does not name the key of its CA; have it issued again")
    return Peer(
        name, role, cluster_id, expires_at, issued_at, serial, signer.hex(), session=session, session_index=index
    )


def _session_of(text: str) -> tuple[str, int]:
    session, index = text.split(".")
    return session, int(index)


def _only_value(subject: x509.Name, oid: x509.ObjectIdentifier) -> str:
    """Raises ValueError unless the subject has this attribute exactly once, with printable text."""
    (attribute,) = subject.get_attributes_for_oid(oid)
    if not isinstance(attribute.value, str) or not attribute.value or not attribute.value.isprintable():
        raise ValueError(f"{attribute.rfc4514_attribute_name} is not printable text")
    return attribute.value


def peer_from_auth_context(auth_context: Mapping[str, Iterable[bytes]]) -> Peer:
    """The caller of a gRPC method that is served with mutual TLS, from `context.auth_context()`.

    Raises Unauthenticated if there is no certificate, or if it is not one of ours.
    """
    pems = tuple(auth_context.get("x509_pem_cert", ()))
    if len(pems) != 1:
        raise Unauthenticated("the caller showed no certificate")
    return peer_from_certificate(pems[0])


def check_not_revoked(cluster: Cluster | None, peer: Peer) -> None:
    """Raises Unauthenticated if `peer` is a user or server whose certificate was revoked."""
    if cluster is None or peer.is_node or peer.session or not peer.serial:
        return
    listed = [each for each in cluster.certificates if each.serial == peer.serial]
    others = [each for each in cluster.certificates if not each.serial and each.name == peer.name]
    if any(each.HasField("revoked_at") for each in listed or others):
        raise Unauthenticated(f"the certificate of {peer.name!r} was revoked; ask an administrator for a new one")


def check_rights_kept(admitted: Peer, current: Peer) -> None:
    """Raises PermissionDenied if a user has lost a right since a stream began."""
    kept = admitted.role is current.role and admitted.teams <= current.teams and admitted.deploys <= current.deploys
    if not kept and current.role is not Role.ADMIN:
        raise PermissionDenied(f"{current.name!r} has lost rights; `swarmctl user whoami` shows the remaining ones")


def check_not_expired(peer: Peer, now: float) -> None:
    """Raises Unauthenticated if the peer's certificate has expired. TLS checks this only when a connection opens."""
    if peer.expires_at <= now:
        raise (CertificateOutdated if peer.session else Unauthenticated)(
            f"the certificate of {peer.name!r} has expired"
        )


def check_authority(cluster: Cluster | None, peer: Peer, now: float) -> None:
    """Raises Unauthenticated if a former CA signed the certificate of `peer`.

    TLS already refuses new connections with such a certificate. This check also rejects calls on the open ones. A replica may
    not know the newest CA yet, so new certificates are accepted for a while.
    """
    if cluster is None or not peer.authority or peer.issued_at + JOINING_GRACE >= now:
        return
    if peer.authority not in authorities(cluster.ca.certificate_pem):
        if peer.session:
            raise CertificateOutdated("the swarm has replaced its CA; `swarmctl user whoami` renews your certificate")
        remedy = (
            "it connects again with its new one"
            if peer.is_node
            else "have a new one issued on a manager's host (`swarmctl cert issue`)"
        )
        raise Unauthenticated(
            f"the certificate of {peer.name!r} was signed by a CA that the swarm has replaced; {remedy}"
        )


@lru_cache(maxsize=16)
def authorities(ca_pem: bytes) -> tuple[str, ...]:
    """The key identifiers of the CAs that members trust. The current CA is first."""
    from cryptography import x509

    return tuple(
        certificate.extensions.get_extension_for_class(x509.SubjectKeyIdentifier).value.digest.hex()
        for certificate in x509.load_pem_x509_certificates(ca_pem)
    )


@dataclass(frozen=True)
class TlsFiles:
    """Key, certificate and the cluster's CA certificate, in one directory (mode 0700).

    `node.pem` holds the certificate and the CA certificate, so that a server sends the whole chain. The three names
    link into the directory `current`, which links to the newest generation of files. `write` replaces all three files
    with one rename. So no reader, and no crash, ever combines a key with the wrong certificate.
    """

    directory: Path

    @property
    def key(self) -> Path:
        return self.directory / "node.key"

    @property
    def certificate(self) -> Path:
        return self.directory / "node.pem"

    @property
    def ca(self) -> Path:
        return self.directory / "ca.pem"

    @property
    def locked_manager(self) -> Path:
        """The manager's own keys, encrypted with the swarm's unlock key. If this file exists, only the agent uses
        the other files."""
        return self.directory / "manager.locked"

    def are_stored(self) -> bool:
        return exists(self.key) and exists(self.certificate) and exists(self.ca)

    def write(self, key_pem: bytes, certificate_pem: bytes, ca_pem: bytes) -> None:
        """Replaces key, certificate and CA certificate in one step that survives a crash. Raises ResourceExhausted
        if the disk is full, or FailedPrecondition if writing fails for another reason; then the old files stay."""
        try:
            self._write(key_pem, certificate_pem, ca_pem)
        except OSError as error:
            kind = ResourceExhausted if is_disk_full(error) else FailedPrecondition
            raise kind(f"the certificate cannot be written to {self.directory}: {error}") from error

    def _write(self, key_pem: bytes, certificate_pem: bytes, ca_pem: bytes) -> None:
        durable.make_directory(self.directory, 0o700)
        before = self._generation()
        generation = Path(tempfile.mkdtemp(prefix="generation-", dir=self.directory))
        for name, data in ((self.ca.name, ca_pem), (self.key.name, key_pem), (self.certificate.name, certificate_pem)):
            durable.write_atomically(generation / name, data)
            durable.link_atomically(self.directory / name, Path("current") / name)
        durable.link_atomically(self.directory / "current", Path(generation.name))
        # Keep the previous generation: another process may be reading it.
        for old in self.directory.glob("generation-*"):
            if old.name not in (generation.name, before.name):
                shutil.rmtree(old, ignore_errors=True)

    def forget_former(self) -> None:
        """Removes the previous generation of files, which `write` keeps for its readers."""
        current = self._generation()
        for old in self.directory.glob("generation-*"):
            if old != current:
                shutil.rmtree(old)

    def _generation(self) -> Path:
        current = self.directory / "current"
        return self.directory / current.readlink() if current.is_symlink() else self.directory

    def read(self) -> TlsMaterial:
        """Reads the key and the certificates. Raises FailedPrecondition if a file is missing or not readable."""
        place = self._generation()
        try:
            return TlsMaterial(
                *((place / name).read_bytes() for name in (self.key.name, self.certificate.name, self.ca.name))
            )
        except OSError as error:
            raise _unreadable(place, error) from error

    def peer(self) -> Peer:
        """The peer that the certificate identifies. Reads that file only after it has changed, and never the key.

        Raises FailedPrecondition if it is not readable, and Unauthenticated if it is not one of ours."""
        place = self._generation()
        try:
            return _peer_in(path := place / self.certificate.name, path.stat().st_ctime_ns)
        except OSError as error:
            raise _unreadable(place, error) from error


@lru_cache(maxsize=4)
def _peer_in(certificate: Path, _changed_at: int) -> Peer:
    return peer_from_certificate(certificate.read_bytes())


def _unreadable(place: Path, error: OSError) -> FailedPrecondition:
    return FailedPrecondition(f"the certificate cannot be read: {error.filename or place}: {error.strerror}")


@dataclass(frozen=True)
class TlsMaterial:
    """PEM bytes, ready for gRPC."""

    key: bytes
    certificate: bytes
    ca: bytes

    @property
    def peer(self) -> Peer:
        return peer_from_certificate(self.certificate)
