"""Following a digest down to an image's configuration."""

import json
import random

import pytest
from swarm.basics.errors import FailedPrecondition
from swarm.images.documents import digest_of

from agent.images.messages import NoVariant
from agent.images.peers.documents import follow

LAYER = f"sha256:{'a' * 64}"


def document(**fields) -> bytes:
    return json.dumps(fields).encode()


def index(*platforms: str) -> bytes:
    """Each entry names the digest of its platform's text."""
    keys = ("os", "architecture", "variant")
    entries = [
        {"digest": digest_of(each.encode()), "platform": dict(zip(keys, each.split("/"), strict=False))}
        for each in platforms
    ]
    return document(manifests=entries)


CONFIG = document(rootfs={"diff_ids": [LAYER]})
MANIFEST = document(config={"digest": digest_of(CONFIG)}, layers=[{"size": 7}])
INDEX = document(manifests=[{"digest": digest_of(MANIFEST), "platform": {"os": "linux", "architecture": "amd64"}}])


@pytest.mark.parametrize("start", range(3))
def test_an_index_a_manifest_and_a_configuration_lead_to_the_layers(start):
    documents = (INDEX, MANIFEST, CONFIG)
    chain = follow(digest_of(documents[start]), [b"unrelated", *documents], "x86_64")
    assert (chain.documents, chain.missing, chain.layers) == (documents[start:], "", (LAYER,))


def test_a_changed_document_counts_as_missing():
    chain = follow(digest_of(INDEX), [INDEX, MANIFEST + b" ", CONFIG], "x86_64")
    assert (chain.missing, chain.layers) == (digest_of(MANIFEST), ())


@pytest.mark.parametrize(
    ("machine", "platforms", "chosen"),
    [
        ("x86_64", ["windows/amd64", "linux/386", "linux/amd64/v3", "linux/amd64", "unknown/unknown"], "linux/amd64"),
        ("x86_64", ["linux/arm64", "linux/386"], "linux/386"),
        ("aarch64", ["linux/arm/v7", "linux/arm64/v8"], "linux/arm64/v8"),
        ("aarch64", ["linux/arm/v6", "linux/arm/v7"], "linux/arm/v7"),
        ("armv6l", ["linux/arm/v7", "linux/arm/v6"], "linux/arm/v6"),
    ],
)
def test_the_entry_that_fits_the_processor_best_is_chosen(machine, platforms, chosen):
    listed = index(*platforms)
    assert follow(digest_of(listed), [listed], machine).missing == digest_of(chosen.encode())


def test_an_entry_without_a_platform_is_the_last_choice():
    foreign = {"digest": digest_of(b"foreign"), "platform": {"os": "linux", "architecture": "s390x"}}
    listed = document(manifests=[{"digest": digest_of(b"any")}, foreign])
    assert follow(digest_of(listed), [listed], "x86_64").missing == digest_of(b"any")
    assert follow(digest_of(listed), [listed], "s390x").missing == digest_of(b"foreign")


def test_an_index_without_the_platform_is_refused():
    listed = index("linux/s390x")
    with pytest.raises(NoVariant, match="linux/amd64"):
        follow(digest_of(listed), [listed], "x86_64")


@pytest.mark.parametrize(
    "data", [b"", b"[]", b"7", b"[" * 100_000, document(rootfs={"diff_ids": ["../../etc"]})], ids=len
)
def test_a_malformed_document_is_refused(data):
    with pytest.raises(FailedPrecondition, match="is no index, manifest or configuration"):
        follow(digest_of(data), [data], "x86_64")


def test_documents_of_any_shape_give_a_chain_or_a_clear_error():
    chance = random.Random(0)
    keys = ["rootfs", "diff_ids", "manifests", "platform", "config", "layers", "digest", "size", "os"]

    def value(depth):
        if depth and chance.random() < 0.6:
            return {key: value(depth - 1) for key in chance.sample(keys, 3)}
        if depth and chance.random() < 0.5:
            return [value(depth - 1)]
        return chance.choice([None, 1, 1e999, "linux", LAYER])

    outcomes = set()
    for data in (json.dumps(value(3)).encode() for _ in range(2000)):
        try:
            outcomes.add(follow(digest_of(data), [data], "x86_64").documents == (data,))
        except FailedPrecondition:
            outcomes.add("refused")
    assert outcomes == {True, "refused"}
