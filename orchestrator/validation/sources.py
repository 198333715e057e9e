"""Checks the spec of a source."""

import re
from pathlib import PurePosixPath
from typing import NamedTuple

from swarm.specs.syntax.checks import check_count, check_duration, check_text, refuse
from swarm.v1.sources_pb2 import ImagePolicy, SourceSpec

from orchestrator.validation.teams import check_allowance

DEFAULT_INTERVAL = 60.0  # seconds
DEFAULT_IMAGE_INTERVAL = 3600.0  # seconds; registries limit the number of requests
MIN_INTERVAL = 5.0  # seconds
MIN_BUILD_MEMORY = 16 << 20  # bytes
MAX_ENTRIES = 100  # of each list
MAX_SPEC_BYTES = 64 << 10

_LABEL = "[A-Za-z0-9][A-Za-z0-9_-]{0,62}"
_HOST, _PORT, _USER = rf"(?P<host>{_LABEL}(\.{_LABEL})*)", "(:(?P<port>[0-9]{1,5}))?", r"\w[\w.-]*@"
_PATH = r"[\w~/.][\w~/.%+@-]*"
_URLS = (
    (re.compile(f"https://{_HOST}{_PORT}/{_PATH}", re.ASCII), 443),
    (re.compile(f"ssh://{_USER}{_HOST}{_PORT}/{_PATH}", re.ASCII), 22),
    (re.compile(f"{_USER}{_HOST}:{_PATH}", re.ASCII), 22),
)
_BRANCH = re.compile(r"(\w[\w/.+@#-]*)?")
_VARIABLE = re.compile("[A-Za-z_][A-Za-z0-9_]*")
_RESERVED = re.compile("(LD|GRPC|SWARM|SWARMCTL|_SWARMCTL)_.*|PATH|HOME")  # they would steer the process that deploys


class GitServer(NamedTuple):
    host: str
    port: int


def server_of(url: str) -> GitServer:
    """The host and port in a repository's URL.

    Raises InvalidArgument. The error does not repeat the URL, which may have a password."""
    for pattern, default_port in _URLS:
        if (found := pattern.fullmatch(url)) and 0 < (
            port := int(found.groupdict().get("port") or default_port)
        ) < 65536:
            return GitServer(found["host"], port)
    if url.startswith("https://") and "@" in url.split("/")[2]:
        raise refuse("url", "everybody could read credentials in it; give them with --username and --password-stdin")
    raise refuse("url", "write it as https://HOST/PATH, ssh://USER@HOST[:PORT]/PATH or USER@HOST:PATH")


def is_ssh(url: str) -> bool:
    return not url.startswith("https://")


def check_source_spec(spec: SourceSpec) -> None:  # noqa: C901
    """Raises InvalidArgument if the spec of a source is invalid."""
    if spec.ByteSize() > MAX_SPEC_BYTES:
        raise refuse("spec", f"is larger than {MAX_SPEC_BYTES} bytes")
    for field in ("url", "branch", "path", "username"):
        check_text(field, getattr(spec, field), maximum=255)
    if spec.url or not spec.HasField("images"):
        server_of(spec.url)
    _check_images(spec.images)
    if not _BRANCH.fullmatch(spec.branch):
        raise refuse("branch", f"{spec.branch!r} is not the name of a branch")
    for field in ("files", "profiles", "variables", "allowed"):
        check_count(field, len(getattr(spec, field)), MAX_ENTRIES)
    if spec.path:
        _check_relative("path", spec.path)
    for name in spec.files:
        _check_relative("files", name)
    for name, value in spec.variables.items():
        check_text("variables", value)
        if not _VARIABLE.fullmatch(name) or _RESERVED.fullmatch(name):
            raise refuse("variables", f"{name[:80]!r} cannot be set; choose another name")
    for entry in spec.allowed:
        check_allowance(entry)
    if spec.HasField("interval"):
        check_duration("interval", spec.interval, minimum=MIN_INTERVAL)
    if spec.build_memory_bytes and spec.build_memory_bytes < MIN_BUILD_MEMORY:
        raise refuse("build_memory_bytes", "must be at least 16 MiB; write it as 2g")
    _check_credentials(spec)


def _check_images(policy: ImagePolicy) -> None:
    check_count("images.services", len(policy.services), MAX_ENTRIES)
    for name in policy.services:
        check_text("images.services", name, maximum=255, empty=False)
    check_duration("images.min_age", policy.min_age)
    if policy.HasField("interval"):
        check_duration("images.interval", policy.interval, minimum=MIN_INTERVAL)


def _check_relative(field: str, text: str) -> None:
    check_text(field, text, empty=False)
    path = PurePosixPath(text)
    if path.is_absolute() or ".." in path.parts or text == "-":
        raise refuse(field, f"{text[:80]!r} is not inside the repository; write a relative path without ..")


def _check_credentials(spec: SourceSpec) -> None:
    if not spec.url and (spec.password or spec.ssh_key):
        raise refuse("url", "is missing; credentials are only for a repository")
    if is_ssh(spec.url) and (spec.username or spec.password or spec.ca_pem):
        raise refuse("url", "a user name, a password and a CA are only for https://; ssh needs a key")
    if not is_ssh(spec.url) and (spec.ssh_key or spec.known_hosts):
        raise refuse("url", "keys are only for ssh; https:// needs a password or token")
    if spec.ssh_key and "PRIVATE KEY-----" not in spec.ssh_key:
        raise refuse("ssh_key", "is not a private key; give the file without .pub")
    if spec.ca_pem and "BEGIN CERTIFICATE-----" not in spec.ca_pem:
        raise refuse("ca_pem", "is not a certificate in PEM")
