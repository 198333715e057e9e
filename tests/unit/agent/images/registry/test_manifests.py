"""The platforms of images, in the formats that registries have."""

import json
from typing import Any

import pytest
from swarm.specs.images.platforms import show_platforms

from agent.images.messages import UnknownFormat
from agent.images.registry.manifests import config_digest, platforms_of, require_known_format

ATTESTATION = {
    "platform": {"architecture": "unknown", "os": "unknown"},
    "annotations": {"vnd.docker.reference.type": "attestation-manifest"},
}


def index(*platforms: Any) -> dict[str, Any]:
    return {"schemaVersion": 2, "manifests": [{"digest": "sha256:1", "platform": each} for each in platforms]}


def linux(architecture: str, **more: str) -> dict[str, str]:
    return {"os": "linux", "architecture": architecture, **more}


@pytest.mark.parametrize(
    ("manifest", "expected"),
    [
        (index(linux("amd64"), linux("arm64", variant="v8")), "linux/amd64, linux/arm64"),
        (index(linux("arm", variant="v6"), linux("arm", variant="v7")), "linux/arm"),
        ({"manifests": [{"platform": linux("amd64")}, ATTESTATION]}, "linux/amd64"),
        (index({"os": "windows", "architecture": "amd64", "os.version": "10"}), "windows/amd64"),
        ({"manifests": [ATTESTATION]}, ""),
        ({"manifests": [{"digest": "sha256:1"}, {"platform": linux("amd64")}]}, ""),  # every node may take the first
        (index(linux("\x1b[31m")), ""),
        (index(*(linux(f"cpu{number}") for number in range(1000))), ""),
        ({"manifests": [5, None]}, ""),
        ({"config": {"digest": "sha256:one"}}, "linux/arm64"),
        ({"config": {"digest": "sha256:chart"}}, ""),
        ({"config": "sha256:one"}, ""),
        ({}, ""),
        ([], ""),
        (None, ""),
    ],
)
def test_platforms(manifest: Any, expected: str) -> None:
    configurations = {"sha256:one": {**linux("arm64"), "config": {}}, "sha256:chart": {"name": "a chart of Helm"}}
    assert show_platforms(platforms_of(manifest, configurations.get(config_digest(manifest)))) == expected


@pytest.mark.parametrize(
    ("manifest", "reason"),
    [
        ({"schemaVersion": 1, "fsLayers": []}, "schema 1"),
        ({"layers": [{"urls": ["https://elsewhere.example/layer"]}]}, "outside its registry"),
        ({"manifests": [{"digest": "sha512:00"}]}, "SHA-512"),
    ],
)
def test_the_formats_that_only_buildah_reads(manifest: object, reason: str) -> None:
    with pytest.raises(UnknownFormat, match=f"image web cannot be used, because .*{reason}"):
        require_known_format(json.dumps(manifest).encode(), "image web")
