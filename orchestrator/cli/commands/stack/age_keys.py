"""Finds the data keys of files that SOPS has encrypted: with the user's own age keys, or else by asking the managers."""

import os
import re
import sys
from base64 import b64decode
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from swarm.basics.errors import FailedPrecondition, InvalidArgument, NotFound, PermissionDenied
from swarm.v1.teams_pb2 import DecryptDataKeyRequest
lazy import pyrage

from orchestrator.cli.flags.text_files import read_text, read_text_if_there
from orchestrator.cli.invocation import Managers
from orchestrator.stacks.sops.formats import SopsFile


@dataclass(frozen=True)
class DataKeys:
    """A `DataKey`. With `is_optional`, files stay encrypted for a user who may not deploy the stack."""

    managers: Callable[[], Managers]
    stack: str
    is_optional: bool = False

    def __call__(self, file: SopsFile, with_own_keys: bool) -> bytes | None:
        if not file.recipients:
            raise NotFound(f"{file.name} has no age recipient; encrypt it with `--age`, and without key groups")
        encrypted = {recipient: _unarmored(text) for recipient, text in file.recipients.items()}
        if with_own_keys and (key := _with_own_keys(encrypted)):
            return key
        request = DecryptDataKeyRequest(stack=self.stack, encrypted=encrypted)
        try:
            response = self.managers().call(lambda stub: stub.DecryptDataKey, request)
        except (PermissionDenied, FailedPrecondition) as error:
            if self.is_optional and isinstance(error, PermissionDenied):
                return None
            raise NotFound(f"{file.name} is not encrypted for a key of yours, and {error}") from error
        if not response.data_key:
            owner = f'team "{response.team}"' if response.team else "the swarm"
            raise NotFound(
                f"{file.name} is encrypted neither for {owner} nor for a key of yours; "
                f"add the recipient that `{f'swarmctl team key {response.team}'.strip()}` prints"
            )
        return response.data_key


def _unarmored(text: str) -> bytes:
    """The bytes of an armored age file, or none if it is damaged."""
    try:
        return b64decode(re.sub("-----[A-Z ]+-----", "", text))
    except ValueError:
        return b""


def _with_own_keys(encrypted: dict[str, bytes]) -> bytes:
    """Decrypts the data key with the user's own age keys. Empty if none fits."""
    for source, text in _key_files():
        for line in re.findall(r"^\s*(AGE-SECRET-KEY-1\S*)", text, re.MULTILINE):
            try:
                identity = pyrage.x25519.Identity.from_str(line)
            except pyrage.IdentityError:
                raise InvalidArgument(f"{source} has a damaged age key") from None
            with suppress(KeyError, pyrage.DecryptError):
                return bytes(pyrage.decrypt(encrypted[str(identity.to_public())], [identity]))
    return b""


def _key_files() -> Iterator[tuple[str, str]]:
    """The name and the text of each place in which `sops` looks."""
    yield "SOPS_AGE_KEY", os.environ.get("SOPS_AGE_KEY", "")
    if named := os.environ.get("SOPS_AGE_KEY_FILE"):
        yield named, read_text(named)
    settings, home = os.environ.get("XDG_CONFIG_HOME"), os.environ.get("HOME")
    if not settings and home:
        settings = f"{home}/Library/Application Support" if sys.platform == "darwin" else f"{home}/.config"
    if settings:
        path = str(Path(settings, "sops/age/keys.txt"))
        yield path, read_text_if_there(path) or ""
