"""Checks signatures against a rule. It runs as a child process, because `sigstore` would double the daemon's memory."""

import re
from collections.abc import Sequence
from itertools import product
from typing import TYPE_CHECKING

from cryptography.hazmat.primitives.serialization import load_pem_public_key
from google.protobuf.json_format import MessageToDict, ParseDict
from swarm.basics.names import some_of
from swarm.host.operations import Values, main
from swarm.specs.images.trust import show_key, signer_of_identity, signer_of_key
from swarm.text.escaping import one_line
from swarm.v1.trust_pb2 import TrustRuleSpec, Verification

from agent.images.signatures.finding import Signature
from agent.images.signatures.formats import SignatureClaim, claim_of, is_attestation, is_signed_by

if TYPE_CHECKING:
    from agent.images.signatures.keyless import Signer

MAX_NAMED = 2  # other signers in a message
MAX_REASON = 160  # characters


def check(rule: TrustRuleSpec, digest: str, signatures: Sequence[Signature]) -> Verification:
    claims = [claim for each in signatures if (claim := claim_of(each, digest))]
    if not claims:
        detail = "it has only attestations" if any(is_attestation(each, digest) for each in signatures) else ""
        return Verification(result=Verification.RESULT_UNSIGNED, digest=digest, detail=detail)
    for pem, claim in product(rule.keys, claims):
        if is_signed_by(load_pem_public_key(pem.encode()), claim.message, claim.signature):
            return _signed(digest, signer_of_key(pem), show_key(pem))
    if not rule.identities:
        return Verification(result=Verification.RESULT_WRONG_SIGNER, digest=digest)
    return _check_keyless(rule, digest, [claim for claim in claims if claim.bundle or claim.certificate])


def _signed(digest: str, signer: str, name: str) -> Verification:
    return Verification(result=Verification.RESULT_SIGNED, digest=digest, signer=signer, detail=name)


def _check_keyless(rule: TrustRuleSpec, digest: str, claims: Sequence[SignatureClaim]) -> Verification:
    from agent.images.signatures.keyless import Unproven, proven_signers  # takes a second

    signers: set[Signer] = set()
    invalid: set[str] = set()
    for claim in claims:
        try:
            signers.update(proven_signers(claim, rule.trusted_root))
        except Unproven as error:
            invalid.add(f"an invalid signature: {one_line(str(error)).encode(errors='replace').decode()[:MAX_REASON]}")
    for identity, signer in product(rule.identities, sorted(signers)):
        if _is_identity(identity, signer.name) and not _obstacles(rule, signer):
            return _signed(digest, signer_of_identity(rule, identity), signer.name)
    others = {" ".join((signer.name, *_obstacles(rule, signer))) for signer in signers}
    detail = some_of([*sorted(others), *sorted(invalid)], MAX_NAMED)
    return Verification(result=Verification.RESULT_WRONG_SIGNER, digest=digest, detail=detail)


def _obstacles(rule: TrustRuleSpec, signer: Signer) -> list[str]:
    """What differs from the rule besides the name, in words that follow the name."""
    found = [] if signer.issuer == rule.issuer else [f'of the issuer "{signer.issuer}"']
    for kind, patterns, value in (
        ("repository", rule.source_repositories, signer.source_repository),
        ("ref", rule.source_refs, signer.source_ref),
    ):
        if patterns and not (value and any(_matches(pattern, value) for pattern in patterns)):
            found.append(f'with the source {kind} "{value}"' if value else f"without a source {kind}")
    return found


def _is_identity(pattern: str, name: str) -> bool:
    """Whether a signer's name matches the pattern.

    The first `@` of the pattern is the first of the name, because a branch may be called `x@refs/heads/main`."""
    if "@" not in pattern:
        return _matches(pattern, name)
    return all(map(_matches, pattern.partition("@"), name.partition("@"), strict=True))


def _matches(pattern: str, text: str) -> bool:
    return bool(re.fullmatch(".*".join(map(re.escape, pattern.split("*"))), text))


def _check(values: Values) -> Values:
    return MessageToDict(check(ParseDict(values["rule"], TrustRuleSpec()), values["digest"], values["signatures"]))


if __name__ == "__main__":
    main({"check": _check})
