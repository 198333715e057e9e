"""Writes to a lab's registry what our client cannot push: plugins and signatures."""

import hashlib
import json
import urllib.request
from email.message import Message
from pathlib import Path
from typing import Any

from swarm.host.tls import client_context

OCI = "application/vnd.oci.image.manifest.v1+json"
DOCKER = "application/vnd.docker.distribution.manifest.v2+json"

Descriptor = dict[str, Any]


class Repository:
    def __init__(self, registry: str, name: str, certificate: Path) -> None:
        """`certificate` is a directory that `cert issue` has written."""
        self._url = f"https://{registry}/v2/{name}"
        self._tls = client_context(str(certificate / "ca.pem"))
        self._tls.load_cert_chain(certificate / "node.pem", certificate / "node.key")

    def digest(self, tag: str) -> str:
        return self._request("HEAD", f"{self._url}/manifests/{tag}")["Docker-Content-Digest"]

    def upload(self, blob: bytes, media_type: str) -> Descriptor:
        digest = f"sha256:{hashlib.sha256(blob).hexdigest()}"
        place = self._request("POST", f"{self._url}/blobs/uploads/")["Location"]
        self._request("PUT", f"{place}&digest={digest}", blob)
        return {"mediaType": media_type, "size": len(blob), "digest": digest}

    def publish(self, tag: str, media_type: str, config: Descriptor, layer: Descriptor) -> None:
        manifest = {"schemaVersion": 2, "mediaType": media_type, "config": config, "layers": [layer]}
        self._request("PUT", f"{self._url}/manifests/{tag}", json.dumps(manifest).encode(), media_type)

    def _request(
        self, method: str, url: str, body: bytes = b"", media_type: str = "application/octet-stream"
    ) -> Message:
        headers = {"Content-Type": media_type, "Accept": f"{OCI}, {DOCKER}"}
        request = urllib.request.Request(url, body, headers, method=method)
        with urllib.request.urlopen(request, timeout=30, context=self._tls) as response:
            return response.headers
