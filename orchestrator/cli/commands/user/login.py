"""`swarmctl user login | logout | whoami`. A login is a context whose certificate renews itself."""

import threading
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Annotated
lazy import webbrowser

import typer
from swarm.basics.errors import AlreadyExists, FailedPrecondition, InvalidArgument, SwarmError, Unauthenticated
from swarm.identity.keys import new_key_and_request
from swarm.identity.peers import TlsFiles, peer_from_certificate
from swarm.network.addresses import join_address, split_address
from swarm.v1 import users_pb2 as users
from swarm.v1.users_pb2_grpc import UsersStub

from orchestrator.cli.commands.contexts import warn_of_overrides
from orchestrator.cli.flags.text_files import read_text
from orchestrator.cli.formatting import output
from orchestrator.cli.formatting.messages import as_json
from orchestrator.cli.invocation import JsonFormat, session
from orchestrator.cli.startup.lazy import takes
from orchestrator.client import contexts
from orchestrator.client.login.addresses import parse_address
from orchestrator.client.login.connection import LoginPort, find_port
from orchestrator.client.login.stored import StoredLogin
from orchestrator.client.target import Target
from orchestrator.wording.users import described, when
lazy from orchestrator.client.login import providers

CALLBACK_PORT = 8377


@dataclass
class LoginFlags:
    name: Annotated[
        str, typer.Option("--name", metavar="CONTEXT", help="Name of the context (default: the user's)")
    ] = ""
    provider: Annotated[
        str, typer.Option("--provider", metavar="NAME", help="Identity provider, if there are several")
    ] = ""
    device: Annotated[bool, typer.Option("--device", help="Confirm with a browser on another machine")] = False
    callback_port: Annotated[
        int,
        typer.Option(
            "--callback-port", metavar="PORT", min=1, max=65535, help="Local port that the browser returns to"
        ),
    ] = CALLBACK_PORT
    job_token: Annotated[str, typer.Option("--job-token", metavar="FILE|-", help="The OIDC token of a CI job")] = ""


@takes(LoginFlags)
def login(
    context: typer.Context,
    word: Annotated[
        str,
        typer.Argument(metavar="[ADDRESS|-]", help="Invitation, token or login address; default: that of the context"),
    ] = "",
    *,
    options: LoginFlags,
) -> None:
    """Log in to a swarm, and send later commands to it.

    For a registry, use `swarmctl login`."""
    if word:
        address = parse_address(read_text("-") if word == "-" else word)
    else:
        address = replace(
            _stored(context, "give the invitation or address from your administrator").address(), token=""
        )
    at_provider = options.provider or options.device or options.callback_port != CALLBACK_PORT
    if sum(map(bool, (address.token, options.job_token, at_provider))) > 1:
        raise InvalidArgument("an invitation, --job-token and the flags for a provider exclude each other; give one")
    contexts.check_writable()  # an invitation works only once, so check everything before
    port, swarm = find_port(address)
    if options.name:
        contexts.check_name(options.name)
        if options.name in contexts.names() and _holder(options.name)[0] != swarm.cluster_id:
            raise AlreadyExists(
                f'context "{options.name}" exists, and is no login to this swarm; choose another --name'
            )
    keys = new_key_and_request("")
    response = _prove(port, keys.csr_pem, address.token, options)
    name = options.name or _context_name(swarm.cluster_id, response.identity.name)
    managers = tuple(dict.fromkeys((port.address, *address.managers)))
    stored = StoredLogin(contexts.login_directory(name))
    stored.save(managers, keys.key_pem, response)
    hosts = dict.fromkeys(join_address(split_address(each)[0], swarm.cluster_port) for each in managers)
    contexts.write(name, contexts.Context(f"Login of {response.identity.name}", ",".join(hosts), str(stored.directory)))
    contexts.use(name)
    output.line(f"Logged in as {response.identity.name} ({_rights(response.identity)}).")
    output.note(f'Commands now use the context "{name}".')
    warn_of_overrides()


def _prove(port: LoginPort, csr_pem: bytes, token: str, options: LoginFlags) -> users.LogInResponse:
    if token:
        return port.call(lambda stub: stub.LogIn, users.LogInRequest(csr_pem=csr_pem, token=token))
    if options.job_token:
        request = users.LogInRequest(csr_pem=csr_pem, job_token=read_text(options.job_token).strip())
        return port.call(lambda stub: stub.LogIn, request)
    if options.device:
        return providers.by_device(port, options.provider, csr_pem, _show_code)
    return providers.by_browser(port, options.provider, csr_pem, _open_browser, options.callback_port)


def _show_code(started: users.StartLoginResponse) -> None:
    output.note(f"Open this page on any device, and confirm the code {started.user_code}:")
    output.note(started.url)


def _open_browser(started: users.StartLoginResponse) -> None:
    output.note("Log in on this page. If this machine has no browser, use --device instead.")
    output.note(started.url)
    if output.is_terminal() and started.url.startswith(("https://", "http://")):
        threading.Thread(target=webbrowser.open, args=(started.url,), daemon=True).start()  # some browsers block


def _holder(name: str) -> tuple[str, str]:
    """The swarm's id and the user of a context. Empty unless it is a login."""
    with suppress(OSError, SwarmError):
        peer = peer_from_certificate(TlsFiles(contexts.login_directory(name)).certificate.read_bytes())
        return peer.cluster_id, peer.name
    return "", ""


def _context_name(cluster_id: str, user: str) -> str:
    """The name of a login's context: that of the user's earlier login, or a free one."""
    taken, short = contexts.names(), user.partition("@")[0][:56]
    earlier = [name for name in (contexts.current(), *taken) if _holder(name) == (cluster_id, user)]
    numbered = (f"{short}-{number}" for number in range(2, len(taken) + 2))
    return earlier[0] if earlier else next(name for name in (short, *numbered) if name not in taken)


def _stored(context: typer.Context, advice: str) -> StoredLogin:
    target: Target = context.find_root().obj
    directory = target.tls if target.host else contexts.read(target.context_name).tls
    if not directory or not StoredLogin(Path(directory)).exists():
        raise FailedPrecondition(f'the context "{target.context_name}" is no login; {advice}')
    return StoredLogin(Path(directory))


def logout(context: typer.Context) -> None:
    """End your session, and delete its key from this machine."""
    stored = _stored(context, "choose one with --context")
    try:
        with suppress(Unauthenticated):  # it has ended already
            session(context).managers(UsersStub).call(lambda stub: stub.LogOut, users.LogOutRequest())
    except SwarmError as error:
        output.note(f"Warning: the session stays valid until it expires or is revoked: {error}")
    stored.forget()
    output.line("Logged out.")


def whoami(context: typer.Context, form: JsonFormat = "text") -> None:
    """Show your name and rights."""
    output.check_format(form, ("text", "json"), templates=True)
    identity = session(context).managers(UsersStub).call(lambda stub: stub.WhoAmI, users.WhoAmIRequest())
    if form != "text":
        output.print_document(form, as_json(identity))
        return
    output.line(f"Name:     {identity.name}")
    output.line(f"Rights:   {_rights(identity)}")
    if identity.session_id:
        output.line(f"Expires:  {when(identity.session_expires_at)}")


def _rights(identity: users.Identity) -> str:
    return ", ".join(described(identity.rights)) or ("no team" if identity.session_id else identity.role)
