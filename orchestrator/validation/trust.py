"""Checks trust rules."""

import json

from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.hazmat.primitives.serialization import load_pem_public_key
from swarm.basics.errors import ResourceExhausted
from swarm.specs.syntax.checks import check_text, refuse
from swarm.v1.trust_pb2 import TrustRuleSpec

# All rules together must fit into one message to a node.
MAX_RULES, MAX_RULE_BYTES = 50, 24 << 10
MAX_TEXT = 512  # characters


def check_rule(spec: TrustRuleSpec) -> None:  # noqa: C901
    """Raises InvalidArgument if a rule for signed images is invalid."""
    if spec.ByteSize() > MAX_RULE_BYTES:
        raise refuse("rule", f"its keys, identities and trusted root may have {MAX_RULE_BYTES >> 10} KiB together")
    is_keyless = spec.issuer or spec.identities or spec.trusted_root or spec.source_repositories or spec.source_refs
    if not ((spec.issuer and spec.identities) if is_keyless else spec.keys):
        raise refuse("signer", "give --key FILE, or both --issuer and --identity")
    for number, pem in enumerate(spec.keys, 1):
        if not _is_public_key(pem):
            raise refuse(f"key {number}", "this is not one public ECDSA, RSA or Ed25519 key as PEM, like cosign.pub")
    check_text("issuer", spec.issuer, maximum=MAX_TEXT)
    if spec.issuer and not spec.issuer.startswith(("https://", "http://")):
        raise refuse("issuer", "write its URL, as in https://token.actions.githubusercontent.com")
    for identity in spec.identities:
        check_text("identity", identity, maximum=MAX_TEXT, empty=False)
    for repository in spec.source_repositories:
        check_text("source repository", repository, maximum=MAX_TEXT, empty=False)
        if not repository.startswith(("https://", "http://", "*")):
            raise refuse("source repository", "write its URL, as in https://github.com/acme/shop")
    for ref in spec.source_refs:
        check_text("source ref", ref, maximum=MAX_TEXT, empty=False)
    if spec.trusted_root and not _is_trusted_root(spec.trusted_root):
        raise refuse("trusted root", "this is not a trusted_root.json with a CA and a transparency log")


def check_room(existing_rules: int) -> None:
    if existing_rules >= MAX_RULES:
        raise ResourceExhausted(f"there are {MAX_RULES} trust rules already; one rule can cover a whole registry")


def _is_public_key(pem: str) -> bool:
    try:
        key = load_pem_public_key(pem.encode())
    except ValueError, UnsupportedAlgorithm:
        return False
    is_supported = isinstance(key, ec.EllipticCurvePublicKey | rsa.RSAPublicKey | ed25519.Ed25519PublicKey)
    return is_supported and pem.count("-----BEGIN") == 1


def _is_trusted_root(text: str) -> bool:
    try:
        root = json.loads(text)
        return bool(root["mediaType"] and root["certificateAuthorities"] and root["tlogs"])
    except ValueError, LookupError, TypeError, RecursionError:
        return False
