"""Checks signatures against a rule. It runs as a child process, because `sigstore` would double the daemon's memory."""

from __future__ import annotations

import re
from collections.abc import Iterable
from itertools import product

from cryptography.hazmat.primitives.serialization import load_pem_public_key
from google.protobuf.json_format import MessageToDict, ParseDict
from swarm.host.operations import Values, main
from swarm.names import some_of
from swarm.specs.trust import show_key, signer_of_identity, signer_of_key
from swarm.v1.trust_pb2 import TrustRuleSpec, Verification

from agent.images.signatures.finding import Signature
from agent.images.signatures.formats import claim_of, is_signed_by

MAX_NAMED = 2  # other signers in a message


def check(rule: TrustRuleSpec, digest: str, signatures: Iterable[Signature]) -> Verification:
    def signed(signer: str, name: str) -> Verification:
        return Verification(result=Verification.RESULT_SIGNED, digest=digest, signer=signer, detail=name)

    claims = [claim for each in signatures if (claim := claim_of(each, digest))]
    if not claims:
        return Verification(result=Verification.RESULT_UNSIGNED, digest=digest)
    for pem, claim in product(rule.keys, claims):
        if is_signed_by(load_pem_public_key(pem.encode()), claim.message, claim.signature):
            return signed(signer_of_key(pem), show_key(pem))
    names: list[str] = []
    if rule.identities:
        from agent.images.signatures.keyless import identities_of  # takes a second

        names = sorted({name for claim in claims for name in identities_of(claim, rule.issuer, rule.trusted_root)})
    for identity, name in product(rule.identities, names):
        if re.fullmatch(".*".join(map(re.escape, identity.split("*"))), name):
            return signed(signer_of_identity(rule, identity), name)
    return Verification(result=Verification.RESULT_WRONG_SIGNER, digest=digest, detail=some_of(names, MAX_NAMED))


def _check(values: Values) -> Values:
    return MessageToDict(check(ParseDict(values["rule"], TrustRuleSpec()), values["digest"], values["signatures"]))


if __name__ == "__main__":
    main({"check": _check})
