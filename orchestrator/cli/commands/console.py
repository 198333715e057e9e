"""`swarmctl console enable | disable | open`."""

import sys
import time
import webbrowser
from typing import Annotated

import typer
from swarm.basics.errors import FailedPrecondition
from swarm.specs.https.console import ENABLE, check_console_route, login_link
from swarm.specs.https.routes import parse_change
from swarm.v1.control_pb2 import GetClusterRequest
from swarm.v1.users_pb2 import CreateLinkRequest
from swarm.v1.users_pb2_grpc import UsersStub

from orchestrator.cli.flags.swarm_settings import edit_cluster
from orchestrator.cli.formatting import output
from orchestrator.cli.interactive.browser import BrowserFlag, has_desktop, private_page
from orchestrator.cli.invocation import session
from orchestrator.client import lab_ports

BROWSER_DELAY = 10.0  # seconds in which a browser reads its first page


def enable(
    context: typer.Context,
    domain: Annotated[
        str,
        typer.Option("--domain", metavar="DOMAIN", help="Its own domain; options follow: issuer, certificate, allow"),
    ],
) -> None:
    """Serve the console at a domain, to users who log in. Repeat it to change the domain or its options.

    The guard allow stays unless you name it; allow= removes it.

    Example: swarmctl console enable --domain console.example.com"""
    managers = session(context).control()
    before = managers.call(lambda stub: stub.GetCluster, GetClusterRequest()).cluster.spec.console
    route = parse_change(domain, "--domain", lambda _: before)
    check_console_route("--domain", route)
    edit_cluster(managers, lambda spec: spec.console.CopyFrom(parse_change(domain, "--domain", lambda _: spec.console)))
    output.line(f"https://{lab_ports.with_port(route.domain)}")
    if before.domain != route.domain:
        output.note("The domain must lead to the proxy nodes, which are the managers by default.")
        output.note("Get a link for the first login:  swarmctl user invite NAME --admin")
        output.note("Users who are logged in run:     swarmctl console open")


def disable(context: typer.Context) -> None:
    """Stop the console. This closes the routes that have the option login."""
    before = edit_cluster(session(context).control(), lambda spec: spec.ClearField("console"))
    output.note("The console is off." if before.console.domain else "The console was off already.")


def open_(context: typer.Context, browser: BrowserFlag = True) -> None:
    """Print a link that logs you in to the console, and open it. It works once, within 5 minutes."""
    client = session(context)
    domain = client.control().call(lambda stub: stub.GetCluster, GetClusterRequest()).cluster.spec.console.domain
    if not domain:
        raise FailedPrecondition(f"the console is off; an administrator turns it on with `{ENABLE}`")
    if not client.peer().session:
        raise FailedPrecondition(
            "you are not logged in as a user; `swarmctl user invite NAME --admin` prints a link for an administrator"
        )
    token = client.managers(UsersStub).call(lambda stub: stub.CreateLink, CreateLinkRequest()).token
    link = login_link(lab_ports.with_port(domain), token)
    output.line(link)
    sys.stdout.flush()
    if browser and output.is_terminal() and has_desktop():
        output.note("Opening it in your browser…")
        with private_page(link) as page:
            webbrowser.open(page.as_uri())
            time.sleep(BROWSER_DELAY)
