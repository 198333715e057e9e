"""Reads a certificate's subject, serial number, validity and signing key, and converts between PEM and DER.

Use it only for certificates that are already trusted: gRPC verified them against the cluster's CA, or they are our own
files. With it, the daemons can identify each peer without loading a cryptographic library.

The parser accepts only the exact form that our CA writes and refuses everything else. So a mistake in it can refuse a
good certificate, but not misread one. Tests compare it with the `cryptography` library on generated and damaged
certificates. `peers.peer_from_auth_context` also compares the subject with the one that TLS read.
"""

from __future__ import annotations

import base64
import binascii
import datetime
import re
from collections.abc import Sequence
from dataclasses import dataclass
from functools import lru_cache

COMMON_NAME = bytes.fromhex("550403")
ORGANIZATION = bytes.fromhex("55040a")
ORGANIZATIONAL_UNIT = bytes.fromhex("55040b")

MAX_VALUE = 64  # characters of an attribute: the limit of X.520
MAX_DER_BYTES = 64 << 10  # far more than our CA writes

_SUBJECT_KEY = bytes.fromhex("551d0e")  # extensions: RFC 5280, 4.2.1.2 and 4.2.1.1
_AUTHORITY_KEY = bytes.fromhex("551d23")

_SEQUENCE, _SET, _IDENTIFIER, _INTEGER, _BIT_STRING, _OCTETS = 0x30, 0x31, 0x06, 0x02, 0x03, 0x04
_KEY_IDENTIFIER = 0x80
_VERSION, _EXTENSIONS = 0xA0, 0xA3
_UTF8, _PRINTABLE = 0x0C, 0x13
_UTC_TIME, _GENERALIZED_TIME = 0x17, 0x18
_VERSION_3 = bytes.fromhex("020102")
# RFC 5280, 4.1: a certificate and its signed part. Our certificates have extensions but no unique identifiers.
_CERTIFICATE = (_SEQUENCE, _SEQUENCE, _BIT_STRING)
_SIGNED = (_VERSION, _INTEGER, _SEQUENCE, _SEQUENCE, _SEQUENCE, _SEQUENCE, _SEQUENCE, _EXTENSIONS)
_KNOWN = (COMMON_NAME, ORGANIZATION, ORGANIZATIONAL_UNIT)
_TIME = re.compile(r"([0-9]{4})([0-9]{2})([0-9]{2})([0-9]{2})([0-9]{2})([0-9]{2})Z")
_PRINTABLE_STRING = re.compile(r"[A-Za-z0-9 '()+,./:=?-]*")
_PEM = re.compile(rb"-----BEGIN CERTIFICATE-----\s+(.*?)-----END CERTIFICATE-----", re.DOTALL)


@dataclass(frozen=True)
class CertificateText:
    """`subject` is keyed by the encoded object identifier of each attribute. Times are in seconds since the epoch.
    `authority` identifies the key that signed the certificate, as `key_identifier` does for the CA. It is empty if
    the certificate does not name that key."""

    subject: dict[bytes, str]
    not_before: float
    not_after: float
    serial: str  # hexadecimal
    authority: str


def ders_of_pem(pem: bytes) -> list[bytes]:
    """All certificates in `pem`, at least one. Raises ValueError if there is none, or if one is damaged."""
    found = _PEM.findall(pem)
    if not found:
        raise ValueError("there is no certificate in PEM")
    try:
        ders = [base64.b64decode(b"".join(text.split()), validate=True) for text in found]
    except binascii.Error as error:
        raise ValueError(f"the PEM is damaged: {error}") from error
    for der in ders:
        _signed_fields(der)
    return ders


def pem_of_der(der: bytes) -> bytes:
    """Converts one certificate. Raises ValueError if `der` is not a certificate."""
    _signed_fields(der)
    text = base64.b64encode(der)
    lines = [text[start : start + 64] for start in range(0, len(text), 64)]
    return b"\n".join([b"-----BEGIN CERTIFICATE-----", *lines, b"-----END CERTIFICATE-----", b""])


def read(der: bytes) -> CertificateText:
    """Raises ValueError if `der` does not have the form that our CA writes."""
    _version, serial, _algorithm, _issuer, validity, subject, _key, extensions = _signed_fields(der)
    times = [_time(tag, content) for tag, content in _elements(validity)]
    if len(times) != 2:
        raise ValueError("the certificate's validity is not two times")
    begin, end = times
    return CertificateText(_name(subject), begin, end, serial.hex(), _authority(extensions))


def expiry(der: bytes) -> float:
    """When a certificate expires, in seconds since the epoch. Raises ValueError if it is none."""
    return _time(*_elements(_signed_fields(der)[4])[-1])


@lru_cache(maxsize=4)  # each certificate is checked, and then read
def _signed_fields(der: bytes) -> Sequence[bytes]:
    """The fields of the signed part. Any subject is allowed, because users can bring their own CA."""
    if len(der) > MAX_DER_BYTES:
        raise ValueError(f"the certificate is larger than {MAX_DER_BYTES} bytes")
    (outer,) = _contents(der, (_SEQUENCE,))
    signed, *_ = _contents(outer, _CERTIFICATE)
    fields = _contents(signed, _SIGNED)
    if fields[0] != _VERSION_3:
        raise ValueError("not a certificate of version 3")
    return fields


def key_identifier(ca_der: bytes) -> str:
    """The identifier of a CA's key. Certificates signed with the key carry it. Raises ValueError if the CA has none."""
    found = _extension(_signed_fields(ca_der)[-1], _SUBJECT_KEY)
    if found is None:
        raise ValueError("the CA certificate has no subject key identifier")
    (identifier,) = _contents(found, (_OCTETS,))
    return identifier.hex()


def _authority(extensions: bytes) -> str:
    found = _extension(extensions, _AUTHORITY_KEY)
    if found is None:
        return ""
    (fields,) = _contents(found, (_SEQUENCE,))
    (identifier,) = _contents(fields, (_KEY_IDENTIFIER,))
    return identifier.hex()


def _extension(extensions: bytes, wanted: bytes) -> bytes | None:
    """The value of an extension; None if the certificate does not have it."""
    (listed,) = _contents(extensions, (_SEQUENCE,))
    values = []
    for tag, extension in _elements(listed):
        parts = _elements(extension)
        if tag != _SEQUENCE or len(parts) < 2 or parts[0][0] != _IDENTIFIER or parts[-1][0] != _OCTETS:
            raise ValueError("the certificate's extensions are not of our form")
        if parts[0][1] == wanted:
            values.append(parts[-1][1])
    if len(values) > 1:
        raise ValueError("the certificate has an extension twice")
    return values[0] if values else None


def _name(content: bytes) -> dict[bytes, str]:
    found: dict[bytes, str] = {}
    for tag, attributes in _elements(content):
        if tag != _SET:
            raise ValueError("the certificate's subject is not of our form")
        (attribute,) = _contents(attributes, (_SEQUENCE,))  # each set holds one attribute
        (first, identifier), (second, text) = _elements(attribute)
        if first != _IDENTIFIER or identifier not in _KNOWN or identifier in found:
            raise ValueError("the certificate's subject is not of our form")
        found[identifier] = _text(second, text)
    return found


def _text(tag: int, content: bytes) -> str:
    if tag not in (_UTF8, _PRINTABLE):
        raise ValueError("the certificate's subject has a string of another type")
    text = content.decode()
    if not 0 < len(text) <= MAX_VALUE or not text.isprintable():
        raise ValueError(f"the certificate's subject has a value that is not 1 to {MAX_VALUE} printable characters")
    if tag == _PRINTABLE and not _PRINTABLE_STRING.fullmatch(text):
        raise ValueError("the certificate's subject has a character that its type does not allow")
    return text


def _time(tag: int, content: bytes) -> float:
    text = content.decode("ascii")
    if tag == _UTC_TIME:  # RFC 5280: two-digit years mean 1950 to 2049
        text = ("19" if text[:2] >= "50" else "20") + text
    elif tag != _GENERALIZED_TIME or text[:4] < "2050":
        raise ValueError("the certificate's validity is not a time of our form")
    found = _TIME.fullmatch(text)
    if found is None:
        raise ValueError("the certificate's validity is not a time of our form")
    year, month, day, hour, minute, second = map(int, found.groups())
    return datetime.datetime(year, month, day, hour, minute, second, tzinfo=datetime.UTC).timestamp()


def _contents(data: bytes, tags: tuple[int, ...]) -> list[bytes]:
    """The contents of the elements in `data`. Raises ValueError unless they have exactly these tags, in this order."""
    found = _elements(data)
    if [tag for tag, _ in found] != [*tags]:
        raise ValueError("not a certificate of our form")
    return [content for _, content in found]


def _elements(data: bytes) -> list[tuple[int, bytes]]:
    """Tag and content of each element, in order (distinguished encoding, X.690). Raises ValueError if an element is
    cut short, or if its length is not in the shortest form."""
    found: list[tuple[int, bytes]] = []
    position, end = 0, len(data)
    while position < end:
        if end - position < 2:
            raise ValueError("the certificate is cut short")
        tag, length = data[position], data[position + 1]
        position += 2
        if length & 0x80:
            size = length & 0x7F
            if not 1 <= size <= 4 or position + size > end:
                raise ValueError("the certificate is damaged")
            length = int.from_bytes(data[position : position + size], "big")
            if length < 0x80 or length >> 8 * (size - 1) == 0:
                raise ValueError("the certificate has a length that is not written in the shortest way")
            position += size
        if position + length > end:
            raise ValueError("the certificate is cut short")
        found.append((tag, data[position : position + length]))
        position += length
    return found
