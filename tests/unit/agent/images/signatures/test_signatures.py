"""Finding and checking signatures. tests/cluster/test_signed_images.py has those of the real cosign."""

import json
import random
from base64 import b64decode
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock

import pytest
from swarm.basics.errors import NotFound, PermissionDenied, Unavailable
from swarm.specs.images.trust import is_signed, signers_of
from swarm.v1.trust_pb2 import TrustRules, TrustRuleSpec, Verification

from agent.images.signatures.checking import check
from agent.images.signatures.finding import find_signatures
from agent.images.signatures.verifier import Verifier
from tests.support.images.signing import ISSUER, Key, Sigstore, compact, text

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
    for signatures, detail in (([sign(OTHER), attestation], "it has only attestations"), ([sign(OTHER)], "")):
        found = check(rule, DIGEST, signatures)
        assert (found.result, found.detail) == (Verification.RESULT_UNSIGNED, detail)


@FORMATS
def test_a_keyless_signer_needs_the_identity_the_issuer_and_the_root(form: str) -> None:
    sigstore = Sigstore()
    signatures = [getattr(sigstore, form)(DIGEST, JOB)]
    assert is_signed(check(keyless_rule(sigstore), DIGEST, signatures))
    other = check(keyless_rule(sigstore, identities=["https://forge.test/acme/shop"]), DIGEST, signatures)
    assert (other.result, other.detail) == (Verification.RESULT_WRONG_SIGNER, JOB)
    for changed, reason in (
        ({"issuer": f"{ISSUER}/"}, f'{JOB} of the issuer "{ISSUER}"'),
        ({"trusted_root": ""}, "an invalid signature: "),
    ):
        found = check(keyless_rule(sigstore, **changed), DIGEST, [*signatures, getattr(Key(), form)(DIGEST)])
        assert not is_signed(found) and found.detail.startswith(reason) and "more" not in found.detail


@FORMATS
@pytest.mark.parametrize(
    ("extensions", "obstacle"),
    [
        ({8: ISSUER, 12: "https://forge.test/acme/shop", 14: "refs/heads/main"}, ""),
        (
            {12: "https://forge.test/eve/x", 14: "refs/heads/main"},
            ' with the source repository "https://forge.test/eve/x"',
        ),
        ({12: "https://forge.test/acme/shop", 14: "refs/heads/try"}, ' with the source ref "refs/heads/try"'),
        ({}, " without a source repository without a source ref"),
    ],
)
def test_the_caller_of_a_reusable_workflow_must_be_a_source_of_the_rule(
    form: str, extensions: dict[int, str], obstacle: str
) -> None:
    sigstore = Sigstore()
    sigstore.extensions = extensions
    signatures = [getattr(sigstore, form)(DIGEST, JOB)]
    rule = keyless_rule(sigstore, source_repositories=["https://forge.test/acme/*"], source_refs=["refs/heads/main"])
    found, without_sources = check(rule, DIGEST, signatures), check(keyless_rule(sigstore), DIGEST, signatures)
    assert (found.signer in signers_of(rule), found.detail) == (not obstacle, JOB + obstacle)
    assert is_signed(without_sources) and without_sources.signer not in signers_of(rule)


@pytest.mark.parametrize(
    ("pattern", "ref", "matches"),
    [
        ("https://forge.test/acme/*@refs/heads/main", "refs/heads/x@refs/heads/main", False),
        ("*@acme.test", "refs/heads/x@acme.test", False),
        ("https://forge.test/acme/*@refs/tags/*", "refs/tags/shop@1.0", True),
        ("https://forge.test/acme/*", "refs/heads/main", True),
    ],
)
def test_the_name_of_a_branch_cannot_imitate_another_identity(pattern: str, ref: str, matches: bool) -> None:
    sigstore = Sigstore()
    signature = sigstore.cosign2(DIGEST, f"https://forge.test/acme/shop@{ref}")
    assert is_signed(check(keyless_rule(sigstore, identities=[pattern]), DIGEST, [signature])) == matches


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


async def test_signatures_in_tags_count_if_the_referrers_api_is_broken() -> None:
    layer = {"mediaType": "application/vnd.dev.cosign.simplesigning.v1+json", "size": 1, "digest": OTHER}

    async def read(path: str) -> bytes:
        if path.startswith("referrers/"):
            raise Unavailable("status 500")
        return compact({"layers": [layer]})

    assert len(await find_signatures(read, DIGEST)) == 1


async def test_the_rules_for_standalone_containers_survive_a_restart(tmp_path: Path) -> None:
    fetch = AsyncMock(side_effect=Unavailable("down"))
    await Verifier(tmp_path, fetch, str).use(TrustRules(rules=[{"name": "*"}, {"name": "free", "warn": True}]))
    verifier = Verifier(tmp_path, fetch, str)
    for reference, names, problem in (
        ("app", [], "unreachable"),
        ("bbbb", ["app"], "unreachable"),
        (OTHER, [], "not signed"),
    ):
        with pytest.raises(PermissionDenied, match=problem):
            await verifier.admit(reference, OTHER, names, [DIGEST])
    assert len(await verifier.admit("free:1", OTHER, [], [DIGEST])) == 1
    await verifier.use(TrustRules())
    assert await Verifier(tmp_path, fetch, str).admit("app", OTHER, [], [DIGEST]) == []
