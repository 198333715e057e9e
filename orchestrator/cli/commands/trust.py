"""`swarmctl trust add | ls | inspect | rm | verify`: the rules for signed images."""

from dataclasses import dataclass
from typing import Annotated

import typer
from swarm.basics.errors import AlreadyExists, InvalidArgument, PermissionDenied
from swarm.specs.images.trust import is_signed, show_key, violation
from swarm.v1.trust_pb2 import TrustRuleSpec, VerifyImageRequest

from orchestrator.cli.flags.text_files import read_text
from orchestrator.cli.formatting import output
from orchestrator.cli.invocation import for_each, session
from orchestrator.cli.objects.generic import NewFlags, ObjectCommands
from orchestrator.cli.startup.lazy import takes

VERIFY_TIMEOUT = 60.0  # seconds

RULES = ObjectCommands(
    "trust-rule",
    {
        "POLICY": lambda rule: "warn" if rule.spec.warn else "enforce",
        "SIGNERS": lambda rule: ", ".join((*map(show_key, rule.spec.keys), *rule.spec.identities)),
    },
)
ls, inspect, rm = RULES.ls(), RULES.inspect(), RULES.rm()


@dataclass
class RuleFlags(NewFlags):
    key: Annotated[list[str] | None, typer.Option("--key", metavar="FILE", help="Public key, as cosign.pub")] = None
    issuer: Annotated[str, typer.Option("--issuer", metavar="URL", help="OIDC issuer of keyless signers")] = ""
    identity: Annotated[
        list[str] | None,
        typer.Option("--identity", metavar="NAME", help="E-mail address or URL of a keyless signer; * is any text"),
    ] = None
    source_repository: Annotated[
        list[str] | None,
        typer.Option("--source-repository", metavar="URL", help="Repository that the signer's CI job ran for, or '*'"),
    ] = None
    source_ref: Annotated[
        list[str] | None, typer.Option("--source-ref", metavar="REF", help="Its branch or tag, as refs/heads/main")
    ] = None
    trusted_root: Annotated[
        str | None, typer.Option("--trusted-root", metavar="FILE", help="trusted_root.json of another Sigstore")
    ] = None
    warn: Annotated[bool, typer.Option("--warn", help="Only warn of other images")] = False
    replace: Annotated[bool, typer.Option("--replace", help="Replace the repository's rule, if it has one")] = False


@takes(RuleFlags)
def add(
    context: typer.Context,
    name: Annotated[str, typer.Argument(metavar="REPOSITORY", help="With all below it, as ghcr.io/acme; or '*'")],
    *,
    options: RuleFlags,
) -> None:
    """Refuse the images of a registry or repository unless one of these signers has signed them.

    What runs already keeps running; `swarmctl status` lists what violates the rule."""
    name = name.removesuffix("/*").removesuffix("/")
    spec = TrustRuleSpec(
        keys=map(_public_key, options.key or ()),
        issuer=options.issuer,
        identities=options.identity,
        source_repositories=_source_repositories(options),
        source_refs=options.source_ref,
        trusted_root="" if options.trusted_root is None else _read(options.trusted_root, "--trusted-root"),
        warn=options.warn,
    )
    try:
        RULES.new(context, name, options, spec)
    except AlreadyExists as error:
        if not options.replace:
            raise AlreadyExists(
                f'"{name}" has a trust rule already; add --replace, and give all its signers'
            ) from error
        RULES.change(session(context).control(), name, lambda stored: stored.CopyFrom(spec))
    output.line(name)


def _source_repositories(options: RuleFlags) -> list[str]:
    """The repositories from which signed builds may come; empty for any source.

    Raises InvalidArgument if the identity may be a CI job, and the user has not chosen."""
    named = options.source_repository or []
    if not named and any("://" in each for each in options.identity or ()):
        raise InvalidArgument(
            "--identity: if that is a reusable workflow, every repository that calls it could sign; "
            "name yours with --source-repository URL, or give --source-repository '*'"
        )
    return [] if "*" in named else named


def _read(path: str, flag: str) -> str:
    if not (text := read_text(path)):
        raise InvalidArgument(f"{flag} {path}: the file is empty")
    return text


def _public_key(path: str) -> str:
    """Reads a public key, and refuses a private one, which must not leave this machine."""
    text = _read(path, "--key")
    if "PUBLIC KEY-----" not in text or "PRIVATE KEY" in text:
        raise InvalidArgument(f"--key {path}: this is not a public key; give a file like cosign.pub")
    return text


def verify(
    context: typer.Context, images: Annotated[list[str], typer.Argument(metavar="IMAGE…", help="Images")]
) -> None:
    """Ask the registry whether images satisfy their trust rules. Fails also if the rule only warns."""
    managers = session(context).control()

    def verify_one(image: str) -> None:
        response = managers.call(lambda stub: stub.VerifyImage, VerifyImageRequest(image=image), timeout=VERIFY_TIMEOUT)
        found = response.verification
        if not is_signed(found):
            raise PermissionDenied(violation(response.rule, image, found))
        output.line(f"{image.partition('@')[0]} is signed by {found.detail}\n  {found.digest}")

    for_each(images, verify_one)
