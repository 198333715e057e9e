"""Finds out who made a keyless signature. It uses no network.

The signer had a certificate for some minutes. A transparency log proves that the signature was made in that time. `sigstore`
checks this for bundles. It cannot read the format of cosign 2, which has the log's signed promise and no inclusion proof.
"""

import hashlib
import json
from base64 import b64decode
from datetime import UTC, datetime
from importlib.resources import files
from tempfile import NamedTemporaryFile
from typing import Any, NamedTuple
from urllib.parse import quote

from cryptography import x509
from cryptography.hazmat import asn1
from cryptography.hazmat.primitives.serialization import load_der_public_key
from cryptography.x509 import verification as chains
from cryptography.x509.oid import ExtendedKeyUsageOID
from sigstore.errors import Error as SigstoreError
from sigstore.models import Bundle, TrustedRoot
from sigstore.verify import Verifier

from agent.images.signatures.formats import MALFORMED, SignatureClaim, is_signed_by

# The library's own way to this file leads through a cache in the home directory, which no upgrade renews.
_PUBLIC_ROOT = files("sigstore") / "_store" / quote("https://tuf-repo-cdn.sigstore.dev", safe="") / "trusted_root.json"
_INVALID = (*MALFORMED, SigstoreError, chains.VerificationError, x509.ExtensionNotFound, x509.InvalidVersion)
_FULCIO = "1.3.6.1.4.1.57264.1."  # the prefix of the OIDs that Sigstore's CA defines
_OLD_ISSUER, _ISSUER, _SOURCE_REPOSITORY, _SOURCE_REF = (f"{_FULCIO}{number}" for number in (1, 8, 12, 14))


class Signer(NamedTuple):
    """What a certificate says. For a reusable workflow, the name is that of the workflow, and the source is its caller."""

    name: str
    issuer: str
    source_repository: str
    source_ref: str


class Unproven(Exception):
    """The claim does not prove who signed. The text is the reason, and may quote the claim."""


class _AnySigner:
    """A policy for `sigstore`. The caller compares the signer with the rule, and so can say what differs."""

    def verify(self, cert: x509.Certificate) -> None:
        pass


def proven_signers(claim: SignatureClaim, trusted_root: str) -> list[Signer]:
    """One for each name in the certificate. Raises Unproven."""
    document = trusted_root or _PUBLIC_ROOT.read_text()
    try:
        with NamedTemporaryFile(buffering=0) as file:
            file.write(document.encode())
            root = TrustedRoot.from_file(file.name)
        if claim.bundle:
            bundle = Bundle.from_json(claim.bundle)
            Verifier(trusted_root=root).verify_dsse(bundle, _AnySigner())
            certificate = bundle.signing_certificate
        else:
            certificate = x509.load_pem_x509_certificate(claim.certificate.encode())
            _check_chain(certificate, root, _logged_at(claim, certificate, json.loads(document)["tlogs"]))
        if not is_signed_by(certificate.public_key(), claim.message, claim.signature):
            raise ValueError("the certificate is for another key")
        return _signers_in(certificate)
    except _INVALID as error:
        raise Unproven(str(error)) from error


def _signers_in(certificate: x509.Certificate) -> list[Signer]:
    values = {
        each.oid.dotted_string: each.value.value
        for each in certificate.extensions
        if isinstance(each.value, x509.UnrecognizedExtension)
    }

    def text(oid: str) -> str:
        return asn1.decode_der(str, values[oid]) if oid in values else ""

    issuer = text(_ISSUER) or values.get(_OLD_ISSUER, b"").decode()
    names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    return [
        Signer(name, issuer, text(_SOURCE_REPOSITORY), text(_SOURCE_REF))
        for name in (
            *names.get_values_for_type(x509.RFC822Name),
            *names.get_values_for_type(x509.UniformResourceIdentifier),
        )
    ]


def _logged_at(claim: SignatureClaim, certificate: x509.Certificate, logs: list[Any]) -> datetime:
    """When a transparency log recorded the signature.

    Raises ValueError unless one of the logs has signed an entry for exactly this signature."""
    if not claim.log_entry:
        raise ValueError("the signature has no entry of a transparency log")
    promise = json.loads(claim.log_entry)
    entry, signature = promise["Payload"], b64decode(promise["SignedEntryTimestamp"])
    canonical = json.dumps(entry, sort_keys=True, separators=(",", ":")).encode()
    keys = (load_der_public_key(b64decode(log["publicKey"]["rawBytes"])) for log in logs)
    logged = json.loads(b64decode(entry["body"]))["spec"]
    if not (
        any(is_signed_by(key, canonical, signature) for key in keys)
        and logged["data"]["hash"]["value"] == hashlib.sha256(claim.message).hexdigest()
        and b64decode(logged["signature"]["content"]) == claim.signature
        and x509.load_pem_x509_certificate(b64decode(logged["signature"]["publicKey"]["content"])) == certificate
    ):
        raise ValueError("the signature is not in the transparency log")
    return datetime.fromtimestamp(entry["integratedTime"], UTC)


def _check_chain(certificate: x509.Certificate, root: TrustedRoot, at: datetime) -> None:
    def signs_code(_policy: object, _certificate: object, usages: x509.ExtendedKeyUsage) -> None:
        if ExtendedKeyUsageOID.CODE_SIGNING not in usages:
            raise ValueError("the certificate is not for signing code")

    usage, either = x509.ExtendedKeyUsage, chains.Criticality.AGNOSTIC
    builder = chains.PolicyBuilder().store(chains.Store(root.get_fulcio_certs())).time(at)
    builder.extension_policies(
        ca_policy=chains.ExtensionPolicy.webpki_defaults_ca().may_be_present(usage, either, None),
        ee_policy=chains.ExtensionPolicy.webpki_defaults_ee().require_present(usage, either, signs_code),
    ).build_client_verifier().verify(certificate, [])
