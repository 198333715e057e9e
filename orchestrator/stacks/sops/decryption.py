"""Decrypts the values of a SOPS file with its data key, and checks its MAC. No error shows a decrypted value."""

import hashlib
import hmac
import re
from base64 import b64decode
from collections.abc import Callable, Mapping
from decimal import Decimal
from typing import Any

from swarm.basics.errors import InvalidArgument

from orchestrator.stacks.sops.formats import SopsFile, Time, as_bytes, is_comment, is_encrypted, leaves

_VALUE = re.compile(r"ENC\[AES256_GCM,data:([^,]+),iv:([^,]+),tag:([^,]+),type:(\w+)\]")
_TYPES: dict[str, Callable[[str], Any]] = {
    "str": str, "bytes": str, "int": int, "float": float, "bool": lambda text: text.lower() == "true", "time": Time,
}  # fmt: skip
_PARTIAL_MAC = hashlib.sha256(b"sops").digest()  # begins a MAC that covers only the encrypted values


def decrypted_values(file: SopsFile, data_key: bytes) -> dict[str, Any]:
    """The values by their encrypted texts. Raises InvalidArgument if anything in the file was changed."""
    from cryptography.exceptions import InvalidTag
    from cryptography.hazmat.primitives.ciphers.aead import AESGCM

    def opened(text: str, place: str) -> tuple[bytes, str]:
        (parts,) = _VALUE.findall(text)
        data, iv, tag = map(b64decode, parts[:3])
        try:
            return AESGCM(data_key).decrypt(iv, data + tag, as_bytes(place)), parts[3]
        except InvalidTag:  # SOPS takes a byte order mark for a part of the first variable's name
            return AESGCM(data_key).decrypt(iv, data + tag, as_bytes(f"\ufeff{place}")), parts[3]

    values, covered = {}, []
    try:
        for path, value in leaves(file.documents):
            if is_encrypted(value):
                data, type_ = opened(value, ":".join(path) + ":")
                values[value] = _TYPES[type_](data.decode(errors="surrogateescape"))
                covered.append((data, b""))
            elif value is not None and not file.mac_only_encrypted:
                covered.append((as_bytes(_as_text(value)), b"\r" if file.format == "dotenv" else b""))
        # In a dotenv file with CRLF, SOPS counts the CR as a part of each value. We read the plain ones without it.
        with_returns = b"".join(data + end for data, end in covered)
        start, mac = _PARTIAL_MAC if file.mac_only_encrypted else b"", opened(file.mac, file.modified)[0]
        unended = with_returns.removesuffix(covered[-1][1]) if covered else b""
        for content in (b"".join(data for data, _ in covered), with_returns, unended):
            if hmac.compare_digest(mac, hashlib.sha512(start + content).hexdigest().upper().encode()):
                return values
    except InvalidTag, ValueError, KeyError:
        pass
    raise InvalidArgument(
        f"{file.name} was changed after it was encrypted, so its MAC does not match; restore it, and edit it with `sops edit`"
    )


def _as_text(value: Any) -> str:
    return f"{Decimal(repr(value)):f}".removesuffix(".0") if isinstance(value, float) else str(value)


def with_values(tree: Any, values: Mapping[str, Any]) -> Any:
    """The documents of a file, or a part of them, with the results of `decrypted_values`."""
    if isinstance(tree, dict):
        return {key: with_values(child, values) for key, child in tree.items()}
    if isinstance(tree, list):
        return [with_values(child, values) for child in tree if not is_comment(child)]
    return values[tree] if is_encrypted(tree) else tree
