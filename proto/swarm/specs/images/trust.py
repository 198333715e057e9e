"""Trust rules: which rule covers an image, and what users read about a verification. Pure."""

import hashlib
from collections.abc import Iterable

from swarm.basics.errors import InvalidArgument, PermissionDenied
from swarm.specs.images.references import parse_image_reference, split_reference
from swarm.specs.images.registries import PUBLIC_REGISTRY, normal_prefix
from swarm.text.advice import swarmctl
from swarm.v1.trust_pb2 import TrustRuleSpec, Verification

EVERY_IMAGE = "*"

_PROBLEMS = {
    Verification.RESULT_UNSPECIFIED: ("has not been verified yet", f"run `{swarmctl('trust verify IMAGE')}`"),
    Verification.RESULT_UNSIGNED: ("is not signed", "sign it in its registry with `cosign sign`"),
    Verification.RESULT_WRONG_SIGNER: ("has the wrong signer", "sign it with a key or identity of the rule"),
    Verification.RESULT_UNREACHABLE: ("cannot be verified, because its registry is unreachable", "try again later"),
    Verification.RESULT_UNPINNED: ("is not pinned to a digest", "let the swarm resolve it, or write NAME@DIGEST"),
    Verification.RESULT_NOT_PULLED: ("is not signed as this host has it", "pull the signed one from its registry"),
    Verification.RESULT_OWN_IMAGE: (
        "was built or loaded in the swarm, so it is not signed",
        "push it to a registry, sign it there, and use that name",
    ),
}


def check_rule_name(name: str) -> None:
    """Raises InvalidArgument unless the name is `*`, a registry, or the beginning of a repository."""
    try:
        if name != EVERY_IMAGE:
            parse_image_reference(f"{name}/x")
    except InvalidArgument:
        raise InvalidArgument(
            f"{name[:80]!r} is not a registry or repository; write it without a tag, as in ghcr.io/acme, or '*' for all images"
        ) from None


def covered_prefix(name: str, default_registry: str) -> str:
    """How the normal names of the images begin that a rule of this name covers."""
    if name == EVERY_IMAGE:
        return ""
    has_registry = split_reference(f"{name}/x").registry
    return normal_prefix(name if has_registry else f"{default_registry or PUBLIC_REGISTRY}/{name}")


def rule_for(rules: Iterable[TrustRuleSpec], image: str, default_registry: str) -> TrustRuleSpec | None:
    """The most specific rule that covers the image."""
    reference = split_reference(image).normalized(default_registry)
    registry, short = reference.registry, reference.short_path
    paths = (short,) if "/" in short else (short, f"library/{short}")  # a rule may name an image in either way
    prefixes = ((covered_prefix(rule.name, default_registry), rule) for rule in rules)
    covering = [
        ((len(prefix.replace("/library/", "/")), len(prefix), not rule.warn, rule.name), rule)
        for prefix, rule in prefixes
        if any(f"{registry}/{each}/".startswith(prefix) for each in paths)
    ]
    return max(covering, key=lambda pair: pair[0])[1] if covering else None


def signer_of_key(pem: str) -> str:
    return hashlib.sha256("".join(pem.split()).encode()).hexdigest()


def signer_of_identity(rule: TrustRuleSpec, identity: str) -> str:
    sources = [f"repository {each}" for each in rule.source_repositories] + [f"ref {each}" for each in rule.source_refs]
    return hashlib.sha256("\0".join((identity, rule.issuer, rule.trusted_root, *sorted(sources))).encode()).hexdigest()


def signers_of(rule: TrustRuleSpec) -> set[str]:
    """The signers that the rule accepts. A verification counts as long as the rule has its signer."""
    return {*map(signer_of_key, rule.keys), *(signer_of_identity(rule, each) for each in rule.identities)}


def show_key(pem: str) -> str:
    return f"key {signer_of_key(pem)[:12]}"


def is_signed(verification: Verification) -> bool:
    return verification.result == Verification.RESULT_SIGNED


def problem_of(verification: Verification) -> tuple[str, str]:
    """What is wrong with an image that is not signed as its rule demands, and what to do."""
    problem, advice = _PROBLEMS[verification.result]
    if verification.detail:
        problem += f" ({verification.detail})"
    return problem, advice


def violation(rule: TrustRuleSpec, image: str, verification: Verification) -> str:
    problem, advice = problem_of(verification)
    return f'trust rule "{rule.name}": image "{image}" {problem}; {advice}'


def enforce(rule: TrustRuleSpec, image: str, verification: Verification) -> list[str]:
    """Applies a rule to the result of a verification.

    Raises PermissionDenied if the image violates the rule, or returns a warning if the rule only warns."""
    if is_signed(verification):
        return []
    if rule.warn:
        return [violation(rule, image, verification)]
    raise PermissionDenied(violation(rule, image, verification))
