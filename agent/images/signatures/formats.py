"""Reads what a signature claims, in both of cosign's formats. Pure."""

import json
from base64 import b64decode
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, padding, rsa

from agent.images.signatures.finding import Signature

MALFORMED = (ValueError, LookupError, TypeError, AttributeError, RecursionError)  # what reading foreign JSON raises
_STATEMENT = b"application/vnd.in-toto+json"
_SIGNS_IMAGE = "https://sigstore.dev/cosign/sign/v1"


@dataclass(frozen=True)
class SignatureClaim:
    """An unverified signature of an image. The last three fields are for keyless signers."""

    message: bytes
    signature: bytes
    bundle: bytes = b""  # of cosign 3
    certificate: str = ""  # of cosign 2
    log_entry: str = ""  # of cosign 2


def claim_of(signature: Signature, digest: str) -> SignatureClaim | None:
    """What a signature claims about the image.

    None if it is malformed, or about another image, or only an attestation: a scan report approves nothing."""
    try:
        content = b64decode(signature["content"])
        if "annotations" in signature:
            return _of_payload(content, signature["annotations"], digest)
        return _of_bundle(content, digest)
    except MALFORMED:
        return None


def is_attestation(signature: Signature, digest: str) -> bool:
    """Whether it says something else about the image, such as how it was built."""
    try:
        return _predicate_about(json.loads(b64decode(signature["content"])), digest) not in ("", _SIGNS_IMAGE)
    except MALFORMED:
        return False


def _of_payload(payload: bytes, annotations: dict[str, Any], digest: str) -> SignatureClaim | None:
    said = json.loads(payload)["critical"]
    if (said["type"], said["image"]["docker-manifest-digest"]) != ("cosign container image signature", digest):
        return None
    return SignatureClaim(
        payload,
        b64decode(annotations["dev.cosignproject.cosign/signature"]),
        certificate=str(annotations.get("dev.sigstore.cosign/certificate", "")),
        log_entry=str(annotations.get("dev.sigstore.cosign/bundle", "")),
    )


def _of_bundle(bundle: bytes, digest: str) -> SignatureClaim | None:
    document = json.loads(bundle)
    if _predicate_about(document, digest) != _SIGNS_IMAGE:
        return None
    envelope = document["dsseEnvelope"]
    payload = b64decode(envelope["payload"])
    is_keyless = document.get("verificationMaterial", {}).keys() & {"certificate", "x509CertificateChain"}
    message = b"DSSEv1 %d %b %d %b" % (len(_STATEMENT), _STATEMENT, len(payload), payload)
    return SignatureClaim(message, b64decode(envelope["signatures"][0]["sig"]), bundle if is_keyless else b"")


def _predicate_about(bundle: Any, digest: str) -> object:
    """The type of the bundle's statement. Empty if it is about another image."""
    said = json.loads(b64decode(bundle["dsseEnvelope"]["payload"]))
    subjects = [f"sha256:{subject['digest'].get('sha256')}" for subject in said["subject"]]
    return said["predicateType"] if digest in subjects else ""


def is_signed_by(key: object, message: bytes, signature: bytes) -> bool:
    """Whether the signature of the message is valid for the key.

    `key` is a public key. With larger curves, cosign's hash depends on its version."""
    schemes: list[tuple[Any, ...]]
    if isinstance(key, ec.EllipticCurvePublicKey):
        schemes = [(ec.ECDSA(each),) for each in (hashes.SHA256(), hashes.SHA384(), hashes.SHA512())]
    elif isinstance(key, rsa.RSAPublicKey):
        schemes = [(padding.PKCS1v15(), hashes.SHA256())]
    elif isinstance(key, ed25519.Ed25519PublicKey):
        schemes = [()]
    else:
        return False
    for scheme in schemes:
        with suppress(InvalidSignature):
            key.verify(signature, message, *scheme)
            return True
    return False
