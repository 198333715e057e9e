"""Runs npm's `oidc-provider` with HTTPS. Any name logs in, with any password. Browsers need `ignore_https_errors`."""

import json
import subprocess
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any

from joserfc import jwt
from joserfc.jwk import RSAKey
from swarm.identity.keys import new_key_and_request
from swarm.identity.peers import Role

from orchestrator.core.identity.authority import RootAuthority, Subject
from tests.support import programs

if TYPE_CHECKING:
    from playwright.sync_api import Page

CLIENT_ID, CLIENT_SECRET = "swarm", "a secret: 100% +"


@dataclass
class OidcProvider:
    issuer: str
    directory: Path
    key: RSAKey

    @property
    def ca(self) -> Path:
        return self.directory / "ca.pem"

    @property
    def flags(self) -> list[str]:
        """For `swarmctl provider create`."""
        secret = self.directory / "secret"
        return [
            f"--issuer={self.issuer}",
            f"--issuer-ca={self.ca}",
            f"--client-id={CLIENT_ID}",
            f"--client-secret-file={secret}",
        ]

    def set_groups(self, groups: Mapping[str, Sequence[str]]) -> None:
        """By account."""
        path = self.directory / "settings.json"
        path.write_text(json.dumps(json.loads(path.read_text()) | {"groups": groups}))

    def job_token(self, **claims: Any) -> str:
        """A token as CI systems give to their jobs, signed with the key that this provider publishes."""
        usual = {"iss": self.issuer, "sub": "job", "exp": int(time.time()) + 600, "jti": str(time.time_ns())}
        return jwt.encode({"alg": "RS256"}, usual | claims, self.key)


def sign_in(page: Page, account: str) -> None:
    """Fills in the provider's login page, and consents."""
    page.fill("input[name=login]", account)
    page.fill("input[name=password]", "any")
    page.get_by_role("button", name="Sign-in").click()
    page.get_by_role("button", name="Continue").click()


@contextmanager
def oidc_provider(
    directory: Path, redirect_uris: Sequence[str], groups: Mapping[str, Sequence[str]], host: str = "127.0.0.1"
) -> Iterator[OidcProvider]:
    """`host` is an IP address of this machine that the managers and the browser reach."""
    authority, keys, key = RootAuthority.create("oidc", time.time()), new_key_and_request(""), RSAKey.generate_key()
    chain = authority.issue(keys.csr_pem, Subject("provider", Role.SERVER, (host,)), now=time.time())
    settings = {
        "library": str(programs.directory("oidc") / "clients/node_modules/oidc-provider/lib/index.js"),
        "host": host,
        "tls": {"key": keys.key_pem.decode(), "cert": chain.decode()},
        "key": key.as_dict(private=True),
        "groups": groups,
        "client": {
            "client_id": CLIENT_ID,
            "client_secret": CLIENT_SECRET,
            "redirect_uris": redirect_uris,
            "grant_types": ["authorization_code", "urn:ietf:params:oauth:grant-type:device_code"],
        },
    }
    directory.mkdir(exist_ok=True)
    (directory / "settings.json").write_text(json.dumps(settings))
    (directory / "ca.pem").write_bytes(authority.certificate_pem)
    (directory / "secret").write_text(CLIENT_SECRET)
    command = [
        programs.program("node", "oidc"),
        Path(__file__).with_name("oidc_provider.mjs"),
        directory / "settings.json",
    ]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        try:
            assert process.stdout is not None
            issuer = next(line.strip() for line in process.stdout if line.startswith("https://"))
            yield OidcProvider(issuer, directory, key)
        finally:
            process.kill()
