"""`swarmctl lab quickstart`: builds a lab with a load-balanced service, and explains each step.

It builds a lab, or completes an existing one. It then builds the example image on one host, deploys it to the
whole swarm and calls it through the published port of several hosts, and by HTTPS. At the end it suggests further
commands. All steps use `swarmctl`, as a user would.

It replaces an existing lab only if the lab has no swarm left. It does not change what a user has made: a lab whose
swarm does not start, another service of the same name, or a higher number of replicas.
"""

import asyncio
import contextlib
import http.client
import json
import os
import re
import shlex
import shutil
import socket
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import typer
from swarm.basics.errors import DeadlineExceeded, FailedPrecondition, NotFound, SwarmError, Unavailable
from swarm.host import process
from swarm.host.durable import write_atomically
from swarm.host.tls import client_context
from swarm.network.addresses import join_address

from orchestrator.client import contexts, labs, sudo
from orchestrator.client.labs import DEFAULT_LAB, NODE_SOCKET
from orchestrator.client.reminders import Reminders
from orchestrator.client.target import RUN_DIRECTORY
from orchestrator.lab import forwarder, lab, requirements
from orchestrator.lab.layout import LabLayout, load

EXAMPLE = Path(__file__).with_name("web")
BUSYBOX = Path(shutil.which("busybox") or "/bin/busybox")
# Beyond those of every lab: for the image, and for what users try next.
PACKAGES = {"busybox": "busybox-static", "haproxy": "haproxy", "rsync": "rsync"}
SWARMCTL = Path(sys.executable).parent / "swarmctl"
PUBLISHED_PORT = 8080
DOMAIN = "web.localhost"
REPLICAS = 3
RESPONSE_TIMEOUT = 300.0  # seconds; long for the same reason as in `formation`
OTHER_TARGETS = ("SWARM_HOST", "SWARM_TLS", "SWARM_NODE", "SWARM_CONTEXT")
_started = time.monotonic()


def _show_stamped(line: str) -> None:
    stamp = f"[{time.monotonic() - _started:5.1f} s]"
    show(typer.style(stamp, bold=True) + " " + line)


steps = Reminders(_show_stamped)
say = steps.begin


def show(text: str) -> None:
    try:
        typer.echo(text.rstrip())
    except BrokenPipeError:
        # The reader of our output has gone. Continue without output, because a half-built lab is useless.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())


def select_lab(name: str) -> list[str]:
    """Sends all further calls of `swarmctl` to this lab. Returns the commands that do the same in the user's shell."""
    commands = []
    if overriding := [key for key in OTHER_TARGETS if os.environ.pop(key, "")]:
        commands.append(f"unset {' '.join(overriding)}")
    has_other_swarm = contexts.current() != contexts.DEFAULT or (RUN_DIRECTORY / NODE_SOCKET).exists()
    selected = os.environ.get("SWARM_LAB") or ("" if has_other_swarm else DEFAULT_LAB)
    if selected != name or sudo.user():  # sudo hides the user's context and variables
        commands.append(f"export SWARM_LAB={name}")
    os.environ["SWARM_LAB"] = name
    return commands


async def swarmctl(*arguments: str, check: bool = True, timeout: float = 1800) -> process.Completed:
    """Runs this installation's `swarmctl`. Raises SwarmError with its error message if it fails."""
    done = await process.run([SWARMCTL, *arguments], check=False, timeout=timeout)
    if check and done.exit_code != 0:
        raise SwarmError(f"`swarmctl {' '.join(arguments)}` failed: {done.complaint.removeprefix('Error: ')}")
    return done


async def build_lab(name: str = DEFAULT_LAB) -> LabLayout:
    """Starts the lab. If it does not start, it is replaced, but only if it has no swarm left.

    Raises FailedPrecondition with the commands to type if the user must remove the lab.
    """
    lab.require_root()  # only root can read a lab's files
    requirements.check_programs(PACKAGES)
    layout = load(name)
    managers, hosts = (len(layout.managers), len(layout.hosts)) if layout else (3, 5)
    if hosts < REPLICAS:
        raise FailedPrecondition(
            f"lab {name!r} has fewer than {REPLICAS} hosts; add some with `{labs.command('add', name)}`,"
            " or choose another --name"
        )
    try:
        return await lab.up(name, managers, hosts - managers, say, with_registry=False)
    except (DeadlineExceeded, FailedPrecondition, Unavailable) as error:
        layout = load(name)
        if layout is None:
            raise
        stateful = lab.hosts_with_state(layout)
        if stateful:
            raise FailedPrecondition(
                f"the lab does not come up: {error}. The state of its swarm is on {', '.join(stateful)} and stays"
                f" there; repair it, or remove the lab with all its data (`{labs.command('down', name)}`) and repeat"
            ) from error
        say(f"The lab does not come up and has no swarm left ({error}); rebuilding it")
        await lab.down(name, say)
        return await lab.up(name, 3, 2, say, with_registry=False)


def libraries_of(program: str | Path) -> list[str]:
    """The paths of its shared libraries. Empty for a static program."""
    return re.findall(r"/\S+", subprocess.run(["ldd", program], text=True, capture_output=True, check=False).stdout)


async def build_image() -> None:
    with tempfile.TemporaryDirectory(prefix="swarm-quickstart-") as directory:
        context = Path(directory) / "web"
        shutil.copytree(EXAMPLE, context)
        shutil.copy(BUSYBOX, context / "busybox")
        (context / "root/www/cgi-bin/whoami").chmod(0o755)  # our Debian package keeps no modes
        for library in libraries_of(BUSYBOX):
            copy = context / f"root{library}"
            copy.parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(library, copy)
        await swarmctl("image", "build", "-t", "web", str(context))


async def deploy() -> None:
    """Creates the service. An existing one keeps its changes, but gets at least REPLICAS replicas on as many nodes."""
    found = await swarmctl("service", "inspect", "web", check=False)
    if found.exit_code == NotFound.exit_code:
        say(f"Deploying {REPLICAS} replicas of `web`, as {DOMAIN} and on port {PUBLISHED_PORT}")
        await swarmctl(
            "service", "create", "--name", "web", "--replicas", str(REPLICAS),
            "--domain", DOMAIN, "--publish", f"{PUBLISHED_PORT}:80", "web",
        )  # fmt: skip
        return
    if found.exit_code != 0:
        raise SwarmError(found.complaint.removeprefix("Error: "))
    service = json.loads(found.text)[0]["service"]
    replicas = replicas_of(service)
    if DOMAIN not in (route["domain"] for route in service["spec"].get("routes", ())):
        say(f"Giving the service `web` the domain {DOMAIN}")
        await swarmctl("service", "update", "--domain-add", DOMAIN, "web")
    if replicas >= REPLICAS:
        say(f"The service `web` exists and keeps its {replicas} replicas")
        await swarmctl("service", "update", "--image", "web", "web")  # does nothing if the image has not changed
    else:
        say(f"The service `web` exists with only {replicas} of {REPLICAS} replicas; scaling it to {REPLICAS}")
        replicas = REPLICAS
        await swarmctl("service", "update", "--image", "web", "--replicas", str(REPLICAS), "web")
    nodes = len({place.node for place in (await places()).values()})
    if nodes < REPLICAS:
        # Stopped hosts or earlier scaling can leave replicas on few nodes. New tasks are spread again.
        say(f"Its replicas are on fewer than {REPLICAS} nodes ({nodes}); stopping and rescheduling them")
        await swarmctl("service", "scale", "web=0")
        await swarmctl("service", "scale", f"web={replicas}")


def replicas_of(service: Mapping[str, Any]) -> int:
    """The number of replicas of the example service. `service` is the object that `service inspect` shows.

    Raises FailedPrecondition if this is another service with the same name, which must not be changed.
    """
    spec = service["spec"]
    image = spec["task"]["container"]["image"]
    ports = {(port["published_port"], port["target_port"]) for port in spec["ports"]}
    if image != "web" or (PUBLISHED_PORT, 80) not in ports or "replicated" not in spec["mode"]:
        raise FailedPrecondition(
            f"the lab has a service `web` (image {image}) that is not the quickstart's, or was changed; if you do not need it,"
            " remove it with `swarmctl service rm web` and repeat"
        )
    return int(spec["mode"]["replicated"]["replicas"])


@dataclass(frozen=True)
class Placement:
    """The task and node of a container."""

    task: str
    node: str


@dataclass(frozen=True)
class Response:
    """A container's response to a request that was sent to a host's published port."""

    asked: str
    container: str
    place: Placement


def placed(document: list[dict[str, Any]]) -> dict[str, Placement]:
    """The placement of each running container, by its host name. `document` is the output of `service ps --format full`.

    The container's host name is the beginning of its task's id.
    """
    return {
        task["id"][:12]: Placement(task["names"]["task"], task["names"]["node"])
        for task in document
        if task["status"]["state"] == "running" and task["desired_state"] == "running"
    }


async def places() -> dict[str, Placement]:
    return placed(json.loads((await swarmctl("service", "ps", "web", "--format", "full")).text))


def _ask(address: str) -> str:
    direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))  # no proxy reaches a lab
    with direct.open(f"http://{join_address(address, PUBLISHED_PORT)}/cgi-bin/whoami", timeout=10) as response:
        return str(response.read().decode().strip())


async def call(
    hosts: Mapping[str, str],
    ask: Callable[[str], str] = _ask,
    look: Callable[[], Awaitable[dict[str, Placement]]] = places,
    *,
    timeout: float = RESPONSE_TIMEOUT,
) -> list[Response]:
    """Calls the hosts (name → address) in turn until containers on REPLICAS different nodes have responded.

    Returns one response for each node, and ignores containers that were replaced meanwhile. Raises DeadlineExceeded.
    """
    found: dict[str, Response] = {}  # by node
    where, trouble = await look(), ""
    try:
        async with asyncio.timeout(timeout):
            while True:
                for name, address in hosts.items():
                    try:
                        text = await asyncio.to_thread(ask, address)
                    except OSError as error:
                        trouble = f"; {address}: {error}"
                        continue
                    match = re.match(r"container (\S+)", text)
                    if match and match[1] not in where:
                        where = await look()
                        found = {node: one for node, one in found.items() if one.container in where}
                    if match and match[1] in where:
                        place = where[match[1]]
                        found.setdefault(place.node, Response(name, match[1], place))
                    if len(found) >= REPLICAS:
                        return sorted(found.values(), key=lambda response: response.place.task)
                await asyncio.sleep(0.05)
    except TimeoutError:
        raise DeadlineExceeded(
            f"only containers on {len(found)} of {REPLICAS} nodes responded on port {PUBLISHED_PORT} within {timeout:g} s"
            f"{trouble}; `swarmctl service ps web` and `swarmctl node ls` show where they run"
        ) from None


def _ask_by_https(port: int, authority: Path) -> str:
    trust = client_context(str(authority))
    plain = socket.create_connection(("127.0.0.1", port), timeout=10)  # the C library may not resolve the domain
    with contextlib.closing(http.client.HTTPConnection(DOMAIN, port)) as connection:
        connection.sock = trust.wrap_socket(plain, server_hostname=DOMAIN)
        connection.request("GET", "/cgi-bin/whoami")
        response = connection.getresponse()
        if response.status != http.HTTPStatus.OK:
            raise http.client.HTTPException(f"{response.status} {response.reason}")
        return response.read().decode().strip()


async def call_by_https(port: int, authority: Path, *, timeout: float = RESPONSE_TIMEOUT) -> str:
    """The first response of `web` at the forwarder's port. Raises DeadlineExceeded."""
    trouble = "no response"
    try:
        async with asyncio.timeout(timeout):
            while True:
                try:
                    return await asyncio.to_thread(_ask_by_https, port, authority)
                except (OSError, http.client.HTTPException) as error:
                    trouble = str(error)
                await asyncio.sleep(0.2)
    except TimeoutError:
        raise DeadlineExceeded(
            f"https://{DOMAIN}:{port} did not work within {timeout:g} s ({trouble}); `swarmctl status` says why"
        ) from None


def path_commands() -> list[str]:
    """What the user must type, so that the shell finds `swarmctl`."""
    return [] if shutil.which("swarmctl") else [f'export PATH={shlex.quote(str(SWARMCTL.parent))}:"$PATH"']


def suggest(command: str, purpose: str) -> None:
    show(f"  {command:28}  # {purpose}")


async def main(lab_name: str, further: Mapping[str, str]) -> None:
    layout = await build_lab(lab_name)
    selecting = select_lab(lab_name)
    say("Building the image `web`")
    await build_image()
    await deploy()
    say("Calling it through the hosts' published port")
    responses = await call({host.name: host.address for host in layout.reachable})
    say("Calling it by HTTPS, through the proxies on the managers")
    port, authority = await forwarder.start(layout), layout.run_directory / "https-ca.pem"
    write_atomically(authority, (await swarmctl("route", "ca")).text.encode(), mode=0o644)
    await call_by_https(port, authority)
    for arguments in (("node", "ls"), ("service", "ps", "web")):
        show(f"\n$ swarmctl {' '.join(arguments)}")
        # The command prints by itself, so that it fits its table to the terminal.
        await asyncio.to_thread(subprocess.run, [SWARMCTL, *arguments], check=False, timeout=RESPONSE_TIMEOUT)
    show("")
    for response in responses:
        show(f"A request to {response.asked} was answered by {response.place.task} on {response.place.node}")
    show("\nThe lab keeps running. Try:")
    for command in (*path_commands(), *selecting):
        show(f"  {command}")
    show("  swarmctl status")
    show("  swarmctl service scale web=6")
    show("  swarmctl service logs -f web")
    suggest(labs.command("kill", lab_name, "w1"), "power a host off")
    show(f"  curl http://{join_address(layout.hosts[0].address, PUBLISHED_PORT)}/cgi-bin/whoami")
    for command, purpose in further.items():
        suggest(command, purpose)
    suggest(labs.command("down", lab_name), "remove it all")
    show("\nThe lab's own CA signed the certificate, so a browser warns once. For curl:")
    show(f"  curl --cacert {authority} \\\n      https://{DOMAIN}:{port}/cgi-bin/whoami")
    show(f"\nOpen https://{DOMAIN}:{port}/")


def offer_link(program: Path, target: Path = Path("/usr/local/bin/swarmctl")) -> None:
    """Offers to link `swarmctl` into the PATH. Without a terminal, it only shows the command."""
    command = sudo.as_root(f"ln -sf {shlex.quote(str(program))} {target}")
    if not sys.stdin.isatty():
        show(f"\nTo have `swarmctl` in your PATH: {command}")
        return
    try:
        answer = input(f"\nLink swarmctl into {target.parent}? [y/N] ")
    except EOFError:
        show("")
        return
    if answer.strip().lower() in ("y", "yes"):
        if target.is_symlink() and not target.exists():
            target.unlink()  # the link points to a deleted checkout
        try:
            target.symlink_to(program)
        except OSError as error:
            raise FailedPrecondition(f"{target} cannot be made ({error.strerror}); try `{command}`") from error
        show(f"Linked {target}")


def run(lab_name: str, further: Mapping[str, str] | None = None) -> None:
    """Runs the quick start. `further` has more commands to suggest, each with its purpose."""
    with steps:
        asyncio.run(main(lab_name, further or {}))
    if not shutil.which("swarmctl"):
        offer_link(SWARMCTL)  # outside the event loop, which would catch the first Ctrl-C


if __name__ == "__main__":  # `./dev quickstart`
    try:
        run(
            labs.chosen(),
            {
                labs.dev_command("monitoring", labs.chosen()): "start Prometheus, for dashboards and alerts",
                labs.dev_command("examples", labs.chosen()): "prepare more applications to deploy",
            },
        )
    except SwarmError as error:
        typer.echo(f"Error: {error}", err=True)
        sys.exit(error.exit_code)
    except KeyboardInterrupt:
        sys.exit(130)
