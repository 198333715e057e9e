"""Makes signatures in both of cosign's formats, and stands in for a Sigstore: its CA and its two logs."""

import json
import struct
from base64 import b64encode
from datetime import UTC, datetime, timedelta
from hashlib import sha256
from typing import Any

from cryptography import x509
from cryptography.hazmat import asn1
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

ISSUER = "https://issuer.test"
SIGNS_IMAGE = "https://sigstore.dev/cosign/sign/v1"
THEN = datetime(2024, 1, 1, tzinfo=UTC)


def text(data: bytes) -> str:
    return b64encode(data).decode()


def compact(value: Any) -> bytes:
    return json.dumps(value, sort_keys=True, separators=(",", ":")).encode()


class Key:
    def __init__(self) -> None:
        self.private = ec.generate_private_key(ec.SECP256R1())
        self.public = self.private.public_key()
        self.der = self.public.public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
        self.pem = self.public.public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo).decode()
        self.id = sha256(self.der).digest()

    def sign(self, message: bytes) -> bytes:
        return self.private.sign(message, ec.ECDSA(SHA256()))

    def cosign2(self, digest: str) -> dict[str, Any]:
        payload = _payload(digest)
        return {
            "content": text(payload),
            "annotations": {"dev.cosignproject.cosign/signature": text(self.sign(payload))},
        }

    def cosign3(self, digest: str, predicate: str = SIGNS_IMAGE) -> dict[str, Any]:
        return {"content": text(compact({"dsseEnvelope": self.envelope(_statement(digest, predicate))}))}

    def envelope(self, payload: bytes) -> dict[str, Any]:
        kind = "application/vnd.in-toto+json"
        signature = self.sign(f"DSSEv1 {len(kind)} {kind} {len(payload)} ".encode() + payload)
        return {"payload": text(payload), "payloadType": kind, "signatures": [{"sig": text(signature)}]}


def _payload(digest: str) -> bytes:
    return compact(
        {"critical": {"type": "cosign container image signature", "image": {"docker-manifest-digest": digest}}}
    )


def _statement(digest: str, predicate: str = SIGNS_IMAGE) -> bytes:
    return compact({"subject": [{"digest": {"sha256": digest[7:]}}], "predicateType": predicate})


def _hash(data: bytes) -> dict[str, str]:
    return {"algorithm": "sha256", "value": sha256(data).hexdigest()}


class Sigstore:
    """Its certificates are valid for ten minutes from THEN. `root` stays the same if a test replaces `ca` or `log`."""

    def __init__(self) -> None:
        self.extensions: dict[int, str] = {}  # of further certificates, by the last number of Fulcio's OID
        self.ca, self.log, self.logged_at = Key(), Key(), int(THEN.timestamp()) + 60
        ca, valid = (
            self._builder(self.ca, is_ca=True).sign(self.ca.private, SHA256()),
            {"start": "2020-01-01T00:00:00Z"},
        )
        key = {"rawBytes": text(self.log.der), "keyDetails": "PKIX_ECDSA_P256_SHA_256", "validFor": valid}
        log = {"baseUrl": ISSUER, "hashAlgorithm": "SHA2_256", "publicKey": key, "logId": {"keyId": text(self.log.id)}}
        chain = {"certificates": [{"rawBytes": text(ca.public_bytes(Encoding.DER))}]}
        subject = {"organization": "test", "commonName": "test"}
        self.root = json.dumps(
            {
                "mediaType": "application/vnd.dev.sigstore.trustedroot+json;version=0.1",
                "certificateAuthorities": [{"subject": subject, "uri": ISSUER, "certChain": chain, "validFor": valid}],
                "tlogs": [log],
                "ctlogs": [log],
                "timestampAuthorities": [],
            }
        )

    def cosign2(self, digest: str, identity: str) -> dict[str, Any]:
        key = Key()
        made, pem = key.cosign2(digest), self._certificate(key, identity).public_bytes(Encoding.PEM)
        signature = {"content": next(iter(made["annotations"].values())), "publicKey": {"content": text(pem)}}
        entry = self._entry(compact({"spec": {"data": {"hash": _hash(_payload(digest))}, "signature": signature}}))
        promise = {"Payload": entry, "SignedEntryTimestamp": text(self.log.sign(compact(entry)))}
        made["annotations"] |= {
            "dev.sigstore.cosign/certificate": pem.decode(),
            "dev.sigstore.cosign/bundle": json.dumps(promise),
        }
        return made

    def cosign3(self, digest: str, identity: str) -> dict[str, Any]:
        key, payload = Key(), _statement(digest)
        envelope, certificate = key.envelope(payload), self._certificate(key, identity)
        signature = {
            "signature": envelope["signatures"][0]["sig"],
            "verifier": text(certificate.public_bytes(Encoding.PEM)),
        }
        spec = {"envelopeHash": _hash(compact(envelope)), "payloadHash": _hash(payload), "signatures": [signature]}
        body = compact({"apiVersion": "0.0.1", "kind": "dsse", "spec": spec})
        top = text(sha256(b"\0" + body).digest())
        note = f"log\n1\n{top}\n"
        checkpoint = {"envelope": f"{note}\n— log {text(self.log.id[:4] + self.log.sign(note.encode()))}\n"}
        entry = {
            "logIndex": "0",
            "logId": {"keyId": text(self.log.id)},
            "kindVersion": {"kind": "dsse", "version": "0.0.1"},
            "integratedTime": str(self.logged_at),
            "inclusionPromise": {"signedEntryTimestamp": text(self.log.sign(compact(self._entry(body))))},
            "inclusionProof": {
                "logIndex": "0",
                "rootHash": top,
                "treeSize": "1",
                "hashes": [],
                "checkpoint": checkpoint,
            },
            "canonicalizedBody": text(body),
        }
        material = {"certificate": {"rawBytes": text(certificate.public_bytes(Encoding.DER))}, "tlogEntries": [entry]}
        kind = "application/vnd.dev.sigstore.bundle.v0.3+json"
        return {
            "content": text(compact({"mediaType": kind, "verificationMaterial": material, "dsseEnvelope": envelope}))
        }

    def _entry(self, body: bytes) -> dict[str, Any]:
        return {"body": text(body), "integratedTime": self.logged_at, "logID": self.log.id.hex(), "logIndex": 0}

    def _builder(self, key: Key, *, is_ca: bool) -> x509.CertificateBuilder:
        name, lifetime = x509.Name.from_rfc4514_string("CN=test"), timedelta(days=999 * is_ca, minutes=10)
        return (
            x509.CertificateBuilder(name, name if is_ca else x509.Name([]), key.public, 1)
            .not_valid_before(THEN)
            .not_valid_after(THEN + lifetime)
            .add_extension(x509.BasicConstraints(is_ca, None), True)
            .add_extension(x509.KeyUsage(not is_ca, *[False] * 4, is_ca, is_ca, False, False), True)
            .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public), False)
            .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(self.ca.public), False)
        )

    def _certificate(self, key: Key, identity: str) -> x509.Certificate:
        """With the timestamp of RFC 6962."""
        issuer = x509.UnrecognizedExtension(x509.ObjectIdentifier("1.3.6.1.4.1.57264.1.1"), ISSUER.encode())
        builder = (
            self._builder(key, is_ca=False)
            .add_extension(x509.SubjectAlternativeName([x509.UniformResourceIdentifier(identity)]), True)
            .add_extension(x509.ExtendedKeyUsage([x509.ExtendedKeyUsageOID.CODE_SIGNING]), False)
            .add_extension(issuer, False)
        )
        for number, value in self.extensions.items():
            oid = x509.ObjectIdentifier(f"1.3.6.1.4.1.57264.1.{number}")
            builder = builder.add_extension(x509.UnrecognizedExtension(oid, asn1.encode_der(value)), False)
        draft, at = builder.sign(self.ca.private, SHA256()).tbs_certificate_bytes, int(THEN.timestamp()) * 1000
        signature = self.log.sign(struct.pack("!HQH", 0, at, 1) + self.ca.id + len(draft).to_bytes(3) + draft + b"\0\0")
        stamp = b"\0" + self.log.id + struct.pack("!QHBBH", at, 0, 4, 3, len(signature)) + signature
        stamps = struct.pack("!BBHH", 4, len(stamp) + 4, len(stamp) + 2, len(stamp)) + stamp
        extension = x509.UnrecognizedExtension(x509.ExtensionOID.PRECERT_SIGNED_CERTIFICATE_TIMESTAMPS, stamps)
        return builder.add_extension(extension, False).sign(self.ca.private, SHA256())
