"""Reads the settings of a source as users write them, for `stack follow` and `source update`."""

import posixpath
import re
from dataclasses import dataclass
from typing import Annotated
from urllib.parse import unquote

import typer
from swarm.basics.errors import InvalidArgument
from swarm.v1.sources_pb2 import SourceSpec

from orchestrator.cli.flags.text_files import read_password, read_text
from orchestrator.validation.sources import server_of


@dataclass
class CredentialFlags:
    username: Annotated[str, typer.Option("--username", "-u", metavar="NAME", help="User name for HTTPS")] = ""
    password_stdin: Annotated[
        bool, typer.Option("--password-stdin", help="Read the password or token for HTTPS from standard input")
    ] = False
    ca_file: Annotated[str, typer.Option("--ca-file", metavar="FILE", help="CA of the HTTPS server")] = ""
    ssh_key: Annotated[str, typer.Option("--ssh-key", metavar="FILE", help="Private key without a passphrase")] = ""
    known_hosts: Annotated[str, typer.Option("--known-hosts", metavar="FILE", help="Keys of the ssh server to pin")] = (
        ""
    )


def credentials(options: CredentialFlags) -> SourceSpec:
    """A spec with only the credentials that the flags give. Raises InvalidArgument."""
    spec = SourceSpec(
        username=options.username,
        password=read_password().strip() if options.password_stdin else "",
        ca_pem=options.ca_file and read_text(options.ca_file),
        ssh_key=options.ssh_key and read_text(options.ssh_key),
        known_hosts=options.known_hosts and read_text(options.known_hosts),
    )
    # An empty one would silently mean the default.
    for flag, field in (("--password-stdin", "password"), ("--known-hosts", "known_hosts"), ("--ssh-key", "ssh_key")):
        if getattr(options, flag[2:].replace("-", "_")) and not getattr(spec, field).strip():
            raise InvalidArgument(f"{flag}: what was read is empty")
    return spec


def directory(text: str) -> str:
    path = posixpath.normpath(text)
    return "" if path == "." else path


def branch_name(text: str) -> str:
    return text.strip().removeprefix("refs/heads/")


def of_url(text: str) -> SourceSpec:
    """The URL, and the branch, path and user name in it. Raises InvalidArgument.

    Docker writes `URL#BRANCH:PATH`, Kustomize `URL?ref=BRANCH`, and Bitbucket `https://USER@HOST/PATH`."""
    url, _, fragment = re.sub(r"\?(?:ref|branch|tag)=", "#", text.strip().removeprefix("git+")).partition("#")
    branch, _, path = unquote(fragment).partition(":")
    url, username = re.sub(r"^\w+://", lambda scheme: scheme[0].lower(), url), ""
    if re.match(r"[\w-]+(\.[\w-]+)+/", url):
        url = f"https://{url}"
    if found := re.fullmatch("https://([^:/@]+)@([^@/]+/.*)", url):
        url, username = f"https://{found[2]}", unquote(found[1])
    server_of(url)
    return SourceSpec(url=url, branch=branch_name(branch), path=directory(path), username=username)
