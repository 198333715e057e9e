"""Finding and checking signatures. tests/cluster/test_signed_images.py has those of the real cosign."""

from __future__ import annotations

import json
import random
from base64 import b64decode
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock

import pytest
from swarm.errors import NotFound, PermissionDenied, Unavailable
from swarm.specs.trust import is_signed, signers_of
from swarm.v1.trust_pb2 import TrustRules, TrustRuleSpec, Verification

from agent.images.signatures.checking import check
from agent.images.signatures.finding import find_signatures
from agent.images.signatures.verifier import Verifier
from tests.unit.agent.images.signatures.signing import ISSUER, Key, Sigstore, compact, text

DIGEST, OTHER = (f"sha256:{digit * 64}" for digit in "ab")
JOB = "https://forge.test/acme/shop@refs/tags/v1"
FORMATS = pytest.mark.parametrize("form", ["cosign2", "cosign3"])


def keyless_rule(sigstore: Sigstore, **changed: Any) -> TrustRuleSpec:
    rule = {"issuer": ISSUER, "identities": ["https://forge.test/acme/*@refs/tags/*"], "trusted_root": sigstore.root}
    return TrustRuleSpec(**rule | changed)


@FORMATS
def test_only_a_signature_of_this_image_by_a_key_of_the_rule_counts(form: str) -> None:
    key = Key()
    rule, sign, foreign = TrustRuleSpec(keys=[Key().pem, key.pem]), getattr(key, form), getattr(Key(), form)(DIGEST)
    assert check(rule, DIGEST, [foreign, sign(DIGEST)]).signer in signers_of(rule)
    assert check(rule, DIGEST, [foreign]).result == Verification.RESULT_WRONG_SIGNER
    attestation = key.cosign3(DIGEST, "https://spdx.dev/Document")
    assert check(rule, DIGEST, [sign(OTHER), attestation]).result == Verification.RESULT_UNSIGNED


@FORMATS
def test_a_keyless_signer_needs_the_identity_the_issuer_and_the_root(form: str) -> None:
    sigstore = Sigstore()
    signatures = [getattr(sigstore, form)(DIGEST, JOB)]
    assert is_signed(check(keyless_rule(sigstore), DIGEST, signatures))
    other = check(keyless_rule(sigstore, identities=["https://forge.test/acme/shop"]), DIGEST, signatures)
    assert (other.result, other.detail) == (Verification.RESULT_WRONG_SIGNER, JOB)
    for changed in ({"issuer": f"{ISSUER}/x"}, {"trusted_root": ""}):
        assert not is_signed(check(keyless_rule(sigstore, **changed), DIGEST, signatures))


@FORMATS
@pytest.mark.parametrize("part", ["ca", "log", "logged_at"])
def test_a_foreign_ca_or_log_and_an_expired_certificate_are_refused(form: str, part: str) -> None:
    sigstore = Sigstore()
    setattr(sigstore, part, sigstore.logged_at + 3600 if part == "logged_at" else Key())
    assert not is_signed(check(keyless_rule(sigstore), DIGEST, [getattr(sigstore, form)(DIGEST, JOB)]))


def test_the_parts_of_two_keyless_signatures_do_not_fit_together() -> None:
    sigstore = Sigstore()
    one, other = (sigstore.cosign2(DIGEST, JOB) for _ in range(2))
    for name, value in other["annotations"].items():
        mixed = one | {"annotations": one["annotations"] | {name: value}}
        assert not is_signed(check(keyless_rule(sigstore), DIGEST, [mixed]))


def damaged(value: Any, rng: random.Random) -> Any:
    if isinstance(value, dict | list) and value and rng.random() < 0.85:
        value, key = value.copy(), rng.choice(list(value) if isinstance(value, dict) else range(len(value)))
        value[key] = damaged(value[key], rng)
        return value
    return rng.choice([None, 7, "", "é", "AAAA", [], {}, [[]], "9" * 30])


@FORMATS
def test_damaged_signatures_do_not_hide_a_good_one(form: str) -> None:
    sigstore, rng = Sigstore(), random.Random(1)
    good = getattr(sigstore, form)(DIGEST, JOB)
    content = json.loads(b64decode(good["content"]))
    bad = [good | {"content": text(compact(damaged(content, rng)))} for _ in range(300)]
    assert is_signed(check(keyless_rule(sigstore), DIGEST, [*bad, *(damaged(good, rng) for _ in range(50)), good]))


async def test_bundles_are_found_through_the_referrers_api_whatever_else_it_answers() -> None:
    layer = {"mediaType": "application/vnd.dev.sigstore.bundle.v0.3+json", "size": 1, "digest": OTHER}
    good = {f"referrers/{DIGEST}": {"manifests": [{"digest": OTHER}]}, f"manifests/{OTHER}": {"layers": [layer]}}
    served, rng = good | {f"blobs/{OTHER}": 1}, random.Random(1)

    async def read(path: str) -> bytes:
        if path not in served:
            raise NotFound(path)
        return compact(served[path])

    assert await find_signatures(read, DIGEST) == [{"content": text(b"1")}]
    for path in [*good] * 100:
        served |= good | {path: damaged(good[path], rng)}
        assert len(await find_signatures(read, DIGEST)) <= 1


async def test_the_rules_for_standalone_containers_survive_a_restart(tmp_path: Path) -> None:
    fetch = AsyncMock(side_effect=Unavailable("down"))
    Verifier(tmp_path, fetch, str).use(TrustRules(rules=[{"name": "*"}, {"name": "free", "warn": True}]))
    verifier = Verifier(tmp_path, fetch, str)
    for reference, names, problem in (
        ("app", [], "unreachable"),
        ("bbbb", ["app"], "unreachable"),
        (OTHER, [], "not signed"),
    ):
        with pytest.raises(PermissionDenied, match=problem):
            await verifier.admit(reference, OTHER, names, [DIGEST])
    assert len(await verifier.admit("free:1", OTHER, [], [DIGEST])) == 1
    verifier.use(TrustRules())
    assert await Verifier(tmp_path, fetch, str).admit("app", OTHER, [], [DIGEST]) == []
