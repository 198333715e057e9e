"""The entry point of `swarmctl`, with its commands, global options and error handling.

To start quickly, this module imports only what every command needs. The commands are in `orchestrator.cli.commands` and are
imported when they run (`lazy`). gRPC is imported for the first call, and rich only for output to a terminal.

Every error results in one sentence on stderr and an exit code from `swarm.basics.errors` (docs/reference/scripts.md).
`SWARMCTL_DEBUG=1` adds the traceback.
"""

from __future__ import annotations

import io
import os
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import cache
from typing import Annotated, Any

import typer

from orchestrator.cli import completion
from orchestrator.cli.startup import shells, streams
from orchestrator.cli.startup.lazy import (
    CONTEXT_SETTINGS,
    REST_IS_COMMAND,
    Entry,
    Group,
    LazyGroup,
    lazy_group,
    object_group,
)
from orchestrator.client.target import Target
from orchestrator.wording.words import visible

# Keeps gRPC from writing its own messages to stderr. gRPC reads this variable when it is imported.
os.environ.setdefault("GRPC_VERBOSITY", "NONE")

EXIT_INTERNAL, EXIT_USAGE, EXIT_INTERRUPTED = 1, 2, 130


def _files(noun: str) -> Group:
    """The commands for secrets or configs. `rotate` replaces the content."""
    group = object_group(f"Manage {noun}s", ".files", noun, prefix=f"{noun}_")
    update = Entry(f".files:{noun}_update", f"Change a {noun}, and replace the tasks that use it")
    return Group(group.help, {**group.commands, "update": update, "rotate": Entry(update.target, "The same as update")})


# In `run` and `create`, -h is --hostname, as in Docker.
_RUN_SETTINGS = {**REST_IS_COMMAND, "help_option_names": ["--help"]}
CONTAINER_COMMANDS: dict[str, Entry] = {
    "run": Entry(".container.run:run", "Run a command in a new container on one host", _RUN_SETTINGS),
    "create": Entry(".container.run:create", "Create a container without starting it", _RUN_SETTINGS),
    "ps": Entry(".container.listing:ps", "List standalone containers"),
    "start": Entry(".container.lifecycle:start", "Start stopped containers"),
    "stop": Entry(".container.lifecycle:stop", "Stop containers"),
    "restart": Entry(".container.lifecycle:restart", "Restart containers"),
    "kill": Entry(".container.lifecycle:kill", "Send a signal to containers"),
    "pause": Entry(".container.lifecycle:pause", "Pause all processes of containers"),
    "unpause": Entry(".container.lifecycle:unpause", "Resume paused containers"),
    "wait": Entry(".container.lifecycle:wait", "Wait until containers exit"),
    "rm": Entry(".container.lifecycle:rm", "Remove containers"),
    "rename": Entry(".container.lifecycle:rename", "Rename a container"),
    "update": Entry(".container.lifecycle:update", "Change the limits of containers"),
    "inspect": Entry(".container.listing:inspect", "Show details of containers, tasks and other objects"),
    "port": Entry(".container.listing:port", "Show the published ports of a container"),
    "diff": Entry(".container.listing:diff", "Show which files of a container differ from its image"),
    "commit": Entry(".container.lifecycle:commit", "Create an image from a container"),
    "export": Entry(".container.lifecycle:export", "Export a container's filesystem as a tar archive"),
}

GROUPS: dict[str, Group] = {
    "service": Group(
        "Run and change services",
        {
            "create": Entry(".service.create:create", "Create a service", REST_IS_COMMAND),
            "ls": Entry(".service.listing:ls", "List services"),
            "ps": Entry(".service.listing:ps", "List the tasks of services"),
            "inspect": Entry(".service.listing:inspect", "Show details of services"),
            "scale": Entry(".service.scale:scale", "Set the number of replicas of services"),
            "update": Entry(".service.update:update", "Change a service"),
            "rollback": Entry(".service.scale:rollback", "Roll a service back to an earlier revision"),
            "promote": Entry(".service.canary:promote", "Update a service to the revision of its canary"),
            "compare": Entry(".service.canary:compare", "Compare the errors and latency of a service's revisions"),
            "explain": Entry(".system.status:explain", "Explain the placement of a service's tasks"),
            "history": Entry(".service.revisions:history", "List the revisions of a service"),
            "diff": Entry(".service.revisions:diff", "Show what differs between two revisions"),
            "stop": Entry(".service.scale:stop", "Stop the tasks of services, which can be started again"),
            "start": Entry(".service.scale:start", "Start services that were stopped"),
            "restart": Entry(".service.scale:restart", "Replace the tasks of services"),
            "run": Entry(".service.run:run", "Run a one-off command with a service's settings", REST_IS_COMMAND),
            "rebalance": Entry(".service.rebalance:rebalance", "Move tasks from crowded nodes to emptier ones"),
            "move": Entry(".service.move:move", "Move a service to another node, with its volumes"),
            "logs": Entry(".service.logs:logs", "Show the logs of a service or a task"),
            "rm": Entry(".service.listing:rm", "Remove services"),
        },
    ),
    "route": Group(
        "Manage the HTTPS domains of services, and their certificates",
        {
            "ls": Entry(".routes:ls", "List the domains of services, and the state of their certificates"),
            "ca": Entry(".site_certificates:ca", "Print the certificate of the internal CA"),
            "logs": Entry(".service.logs:access_logs", "Show the requests that the proxies got"),
            "renew": Entry(".site_certificates:renew", "Renew certificates now, or retry their orders"),
        },
    ),
    "trust": Group(
        "Manage the rules for signed images",
        {
            "add": Entry(".trust:add", "Require signatures for a registry or repository"),
            "ls": Entry(".trust:ls", "List the rules"),
            "inspect": Entry(".trust:inspect", "Show the details of rules"),
            "verify": Entry(".trust:verify", "Check images against their rules"),
            "rm": Entry(".trust:rm", "Remove rules"),
        },
    ),
    "console": Group(
        "Serve the console at a domain, with logins",
        {
            "enable": Entry(".console:enable", "Turn the console on, or change its domain"),
            "disable": Entry(".console:disable", "Turn the console off"),
            "open": Entry(".console:open_", "Print and open a link that logs you in"),
        },
    ),
    "stack": Group(
        "Deploy Compose files, from this machine or from Git",
        {
            "deploy": Entry(".stack.deploy:deploy", "Create a stack, or change what differs from its files"),
            "follow": Entry(".source.follow:follow", "Deploy a stack from a Git repository after each push"),
            "follow-images": Entry(".source.images:follow_images", "Notify of new images, or release them"),
            "ls": Entry(".stack.listing:ls", "List stacks"),
            "services": Entry(".stack.listing:services", "List the services of a stack"),
            "ps": Entry(".stack.listing:ps", "List the tasks of a stack"),
            "logs": Entry(".stack.listing:logs", "Show the logs of a stack"),
            "diff": Entry(".stack.diff:diff", "Show what a deployment would change"),
            "history": Entry(".stack.releases:history", "List the releases of a stack"),
            "approve": Entry(".stack.approval:approve", "Continue a request that waits for approval"),
            "rollback": Entry(".stack.releases:rollback", "Return a stack to a release that served"),
            "backups": Entry(".stack.backups:backups", "List the backups of a stack, or make one now"),
            "restore": Entry(".stack.backups:restore", "Return a stack's volumes and release to a backup"),
            "config": Entry(".stack.listing:config", "Print the merged Compose files"),
            "schema": Entry(".stack.listing:schema", "Print the JSON schema of Compose files, for editors"),
            "rm": Entry(".stack.removal:rm", "Remove stacks"),
        },
    ),
    "source": Group(
        "Manage the Git repositories and images that stacks follow",
        {
            "ls": Entry(".source.managing:ls", "List the stacks that follow a repository or images"),
            "show": Entry(".source.managing:show", "Show the last commits of a stack, and its drift"),
            "logs": Entry(".source.managing:logs", "Show the output of the last deployment"),
            "update": Entry(".source.update:update", "Change some options, and keep the others"),
            "sync": Entry(".source.managing:sync", "Deploy the newest commit, and poll images now"),
            "pause": Entry(".source.managing:pause", "Deploy no further commits or images"),
            "resume": Entry(".source.managing:resume", "Deploy new commits and images again"),
            "webhook": Entry(".source.managing:webhook", "Print a new URL that triggers a poll"),
            "inspect": Entry(".source.managing:inspect", "Show details of sources"),
            "rm": Entry(".source.managing:rm", "Stop following; the stacks keep running"),
        },
    ),
    "node": Group(
        "Manage the hosts of the swarm",
        {
            "ls": Entry(".nodes:ls", "List nodes"),
            "add": Entry(".swarm.over_ssh:add", "Add servers to the swarm over ssh"),
            "inspect": Entry(".nodes:inspect", "Show details of nodes"),
            "ps": Entry(".nodes:ps", "List the tasks on nodes"),
            "update": Entry(".nodes:update", "Change a node's availability, role or labels"),
            "drain": Entry(".maintenance.drain:drain", "Move all tasks and volumes away from a node"),
            "reboot": Entry(".maintenance.reboot:reboot", "Reboot hosts over ssh, one at a time"),
            "replace": Entry(".maintenance.replace:replace", "Replace a live or dead node with another host"),
            "promote": Entry(".nodes:promote", "Promote nodes to managers"),
            "demote": Entry(".nodes:demote", "Demote managers to workers"),
            "lead": Entry(".nodes:lead", "Make a manager the leader"),
            "rm": Entry(".nodes:rm", "Remove nodes from the swarm"),
        },
    ),
    "container": Group(
        "Manage standalone containers; see also run, ps, rm …",
        {
            "ls": CONTAINER_COMMANDS["ps"],
            "prune": Entry(".container.lifecycle:prune", "Remove all stopped containers"),
            **{name: replace(entry, hidden=True) for name, entry in CONTAINER_COMMANDS.items()},
        },
    ),
    "network": Group(
        "Manage networks",
        {
            "create": Entry(".networks:create", "Create a network"),
            "ls": Entry(".networks:ls", "List networks"),
            "inspect": Entry(".networks:inspect", "Show details of networks"),
            "rm": Entry(".networks:rm", "Remove networks"),
            "prune": Entry(".networks:prune", "Remove the networks that no service uses"),
            "connect": Entry(".networks:connect", "Connect a container to a network"),
            "disconnect": Entry(".networks:disconnect", "Disconnect a container from a network"),
        },
    ),
    "team": Group(
        "Manage teams: what they own, and their quotas",
        {
            **object_group("", ".teams", "team").commands,
            "usage": Entry(".teams:usage", "Show the quotas and limits of teams, and their use"),
            "key": Entry(".teams:key", "Print the public key with which SOPS encrypts files"),
        },
    ),
    "secret": _files("secret"),
    "config": _files("config"),
    "plugin": Group(
        "Manage the volume plugins of all nodes",
        {
            "install": Entry(".plugins:install", "Install a volume plugin on all nodes"),
            "ls": Entry(".plugins:ls", "List plugins, and how many nodes run them"),
            "inspect": Entry(".plugins:inspect", "Show details of plugins"),
            "set": Entry(".plugins:set_", "Change the settings of a plugin"),
            "enable": Entry(".plugins:enable", "Start a plugin on all nodes"),
            "disable": Entry(".plugins:disable", "Stop a plugin on all nodes"),
            "upgrade": Entry(".plugins:upgrade", "Change a plugin's image, and keep its settings"),
            "rm": Entry(".plugins:rm", "Remove plugins"),
        },
    ),
    "volume": Group(
        "Manage volumes",
        {
            "create": Entry(".volume.volumes:create", "Declare a volume"),
            "ls": Entry(".volume.volumes:ls", "List volumes, and the nodes that hold them"),
            "inspect": Entry(".volume.volumes:inspect", "Show details of volumes"),
            "update": Entry(".volume.copies:update", "Change the labels, copies and backups of volumes"),
            "move": Entry(".volume.move:move", "Move a volume to another node, with its tasks"),
            "promote": Entry(".volume.copies:promote", "Fail over to a copy of a volume whose node is lost"),
            "rm": Entry(".volume.volumes:rm", "Remove volumes"),
            "prune": Entry(".volume.volumes:prune", "Remove unused volumes"),
            "backup": Entry(".volume.backups:backup", "Write a volume to stdout as a tar archive"),
            "backups": Entry(".volume.backups:backups", "List the scheduled backups of a volume, or make one now"),
            "restore": Entry(".volume.backups:restore", "Replace a volume's content with a backup or an archive"),
        },
    ),
    "image": Group(
        "Build, move and list images on a host",
        {
            "build": Entry(".image.build:build", "Build an image from a directory"),
            "pull": Entry(".image.images:pull", "Pull images from a registry"),
            "push": Entry(".image.push:push", "Push images to the swarm, or to a registry"),
            "ls": Entry(".image.images:ls", "List the images of a host"),
            "inspect": Entry(".image.images:inspect", "Show details of a host's images"),
            "tag": Entry(".image.images:tag", "Add a tag to an image"),
            "rm": Entry(".image.images:rm", "Remove images from a host"),
            "prune": Entry(".image.images:prune", "Remove unused images from a host"),
            "import": Entry(".image.images:import_", "Create an image from a root filesystem (tar)"),
            "load": Entry(".image.images:load", "Load images from an archive"),
            "save": Entry(".image.images:save", "Save images to an archive"),
        },
    ),
    "registry": Group(
        "Manage the swarm's registry credentials",
        {
            "ls": Entry(".image.login:ls", "List the registries that the swarm is logged in to"),
            "login": Entry(".image.login:login", "Log the whole swarm in to a registry"),
            "logout": Entry(".image.login:logout", "Remove the swarm's credentials for registries"),
        },
    ),
    "swarm": Group(
        "Initialize, join, leave and configure the swarm",
        {
            "init": Entry(".swarm.membership:init", "Initialize a swarm on this host, or on servers over ssh"),
            "join": Entry(".swarm.membership:join", "Join this host to a swarm"),
            "join-token": Entry(".swarm.membership:join_token", "Show or rotate join tokens"),
            "rejoin": Entry(".swarm.rejoin:rejoin", "Renew expired certificates, and find managers that moved"),
            "leave": Entry(".swarm.membership:leave", "Remove this host from its swarm"),
            "unlock": Entry(".swarm.unlock:unlock", "Unlock this host's manager after it restarted"),
            "unlock-key": Entry(".swarm.unlock:unlock_key", "Show or rotate the key that unlocks managers"),
            "update": Entry(".swarm.membership:update", "Change settings: floating addresses, ACME, backups and more"),
            "upgrade": Entry(".swarm.upgrade:upgrade", "Upgrade every host over ssh, or go back"),
            "recommended": Entry(".swarm.recommended:recommended", "Show and turn on the recommended settings"),
            "notify": Entry(".swarm.notifications:notify", "Report problems to a webhook, or send it a test"),
            "recover": Entry(".swarm.membership:recover", "Recover from a lost quorum with this manager alone"),
            "snapshot": Entry(".swarm.snapshots:app", "Save, inspect and restore the state of the swarm"),
            "resume": Entry(".swarm.snapshots:resume", "Let a restored swarm take the place of the original"),
            "rotate-keys": Entry(".swarm.encryption:rotate_keys", "Replace the keys that encrypt traffic"),
            "ca": Entry(".swarm.ca:ca", "Print the certificate of the swarm's CA, or replace the CA"),
        },
    ),
    "system": Group(
        "Show and free disk space; install and uninstall swarmd",
        {
            "df": Entry(".system.disk:df", "Show what takes disk space on the nodes"),
            "prune": Entry(".system.disk:prune", "Remove what no task uses from all nodes"),
            "info": Entry(".system.info:info", "Show this host, its swarm and the managers' consensus"),
            "events": Entry(".system.events:events", "Show what happened in the swarm"),
            "dial-stdio": Entry(".system.dial_stdio:dial_stdio", "Serve `docker -H ssh://…` on this host", hidden=True),
            "install": Entry(".system.installation:install", "Run swarmd as a systemd service of this host"),
            "uninstall": Entry(".system.installation:uninstall", "Remove swarmd and its containers from this host"),
        },
    ),
    "context": Group(
        "Name several swarms, and switch between them",
        {
            **object_group("", ".contexts", "context").commands,
            "use": Entry(".contexts:use", "Send all later commands to this swarm"),
            "show": Entry(".contexts:show", "Print the name of the context in use"),
        },
    ),
    "monitoring": Group(
        "Watch the swarm with Prometheus and Grafana",
        {
            "enable": Entry(".monitoring:enable", "Run Prometheus with alert rules for all nodes"),
            "open": Entry(".monitoring:open_", "Make Prometheus available to a browser on this machine"),
            "config": Entry(".monitoring:config", "Print the Compose file of the monitoring stack"),
            "scrape-config": Entry(".monitoring:scrape_config", "Print what a Prometheus outside the swarm needs"),
            "disable": Entry(".monitoring:disable", "Remove the monitoring stack, and revoke its token"),
        },
    ),
    "user": Group(
        "Invite users, and log in",
        {
            "login": Entry(".user.login:login", "Log in to a swarm"),
            "logout": Entry(".user.login:logout", "End your session"),
            "whoami": Entry(".user.login:whoami", "Show your name and rights"),
            "invite": Entry(".user.invitations:invite", "Create a user, and print an invitation"),
            "token": Entry(".user.invitations:token", "Create a user, and print a token for CI"),
            "address": Entry(".user.invitations:address", "Print the address for logins with OIDC"),
            **object_group("", ".user.users", "user").commands,
            "sessions": Entry(".user.invitations:sessions", "List a user's sessions, invitations and tokens"),
            "revoke": Entry(".user.invitations:revoke", "End a user's sessions, invitations and tokens"),
        },
    ),
    "provider": object_group("Manage identity providers (OIDC)", ".user.providers", "provider"),
    "cert": Group(
        "Manage certificates for users and external servers",
        {
            "issue": Entry(".swarm.certificates:issue", "Create a key and issue a certificate for it"),
            "ls": Entry(".swarm.certificates:ls", "List the certificates that have not expired"),
            "revoke": Entry(".swarm.certificates:revoke", "Revoke certificates"),
        },
    ),
}

COMMANDS: dict[str, Entry] = {
    **CONTAINER_COMMANDS,
    "import": Entry(".stack.docker_import:import_", "Write Compose files for what a Docker Swarm runs"),
    "login": Entry(".image.login:login", "Log the whole swarm in to a registry"),
    "logout": Entry(".image.login:logout", "Remove the swarm's credentials for registries"),
    "exec": Entry(".container.exec:exec_", "Run a command in a running container or task", REST_IS_COMMAND),
    "logs": Entry(".service.logs:target_logs", "Show the logs of a container, a service or a task"),
    "attach": Entry(".container.exec:attach", "Attach to a running container or task"),
    "cp": Entry(".container.cp:cp", "Copy files between a container or task and this machine"),
    "top": Entry(".container.stats:top", "Show the processes of a container or task"),
    "stats": Entry(".container.stats:stats", "Show the resource usage of containers and tasks"),
    "debug": Entry(".container.exec:debug", "Open a shell of the host in a container or task", REST_IS_COMMAND),
    "port-forward": Entry(".container.port_forward:port_forward", "Forward local ports to a container or task"),
    "status": Entry(".system.status:status", "Show all problems of the swarm, and what to do"),
    "watch": Entry(".system.watch:watch", "Show the swarm live in this terminal"),
    "events": Entry(".system.events:events", "Show what happened in the swarm"),
    "audit": Entry(".system.audit:audit", "Show who did what in the swarm"),
    "dashboard": Entry(".system.dashboard:dashboard", "Show the swarm in a browser"),
    "docker-api": Entry(".system.docker_api:docker_api", "Let Docker's own clients manage the swarm"),
    "doctor": Entry(".system.doctor:doctor", "Check the hosts and their network for problems"),
    "lab": Entry(".lab:app", "A whole swarm on this machine, each host a network namespace"),
    "info": Entry(".system.info:info", "Show this host, its swarm and the managers' consensus"),
    "version": Entry(".system.info:version", "Show the versions of swarmctl and the manager"),
}

# Docker's short forms of `image build` and the like. Help does not list them.
SHORT_FORMS = {
    **{name: name for name in ("build", "load", "pull", "push", "save", "tag")}, "images": "ls", "rmi": "rm",
}  # fmt: skip
COMMANDS.update({short: replace(GROUPS["image"].commands[name], hidden=True) for short, name in SHORT_FORMS.items()})

# The sections of `--help`, by task. The last one has the commands for containers, and whatever no other names.
SECTIONS = {
    "Common Commands": "stack service status logs exec dashboard",
    "Application Commands": "route volume network secret config image source import",
    "Swarm Commands": "swarm node context lab plugin system docker-api",
    "Monitoring Commands": "watch events stats monitoring console doctor info version",
    "Access Commands": "user team provider cert audit login logout registry trust",
    "Container Commands": "container run ps",
}

# What to use instead of Docker's other commands.
INSTEAD = {"compose": "stack deploy", "up": "stack deploy", "down": "stack rm"}


class Root(LazyGroup):
    """The top-level group of commands."""

    def __init__(self, **attributes: Any) -> None:
        super().__init__(**attributes)
        self.subcommand_metavar = "COMMAND [ARGS]…"
        self.fill(COMMANDS)
        self.commands = {**{name: lazy_group(name, group) for name, group in GROUPS.items()}, **self.commands}

    def resolve_command(self, ctx: Any, args: list[str]) -> Any:
        if args[0] in INSTEAD and args[0] not in self.commands:
            ctx.fail(f"No such command '{args[0]}'. Try `swarmctl {INSTEAD[args[0]]}`")
        return super().resolve_command(ctx, args)

    def format_options(self, ctx: Any, formatter: Any) -> None:
        """The commands come first, as in Docker."""
        sections = {title: names.split() for title, names in SECTIONS.items()}
        placed = {name for names in sections.values() for name in names}
        shown = [name for name, command in self.commands.items() if not command.hidden]
        sections["Container Commands"] += [name for name in shown if name not in placed]
        width = max(map(len, shown))
        for title, names in sections.items():
            with formatter.section(title):
                formatter.write_dl([(name.ljust(width), self.commands[name].help or "") for name in names])
        with formatter.section("Options"):
            formatter.write_dl([record for each in self.get_params(ctx) if (record := each.get_help_record(ctx))])


app = typer.Typer(
    cls=Root,
    name="swarmctl",
    help="Manage a swarm: services, stacks, containers, nodes, networks and images.",
    epilog="The Debian package installs this help as man pages: `man swarmctl`.",
    pretty_exceptions_enable=False,
    rich_markup_mode=None,
    no_args_is_help=True,
    add_completion=False,  # `shells` has it
    context_settings=CONTEXT_SETTINGS,
)


def _print_version(value: bool) -> None:
    if value:
        from swarm.version import VERSION

        typer.echo(f"swarmctl version {VERSION}")
        raise typer.Exit


@app.callback()
def _program(
    context: typer.Context,
    *,
    host: Annotated[
        str | None,
        typer.Option(
            "--host", "-H", envvar="SWARM_HOST", metavar="ADDRESS",
            help="Manager to talk to: ssh://[USER@]HOST, unix:///PATH/control.sock or HOST:PORT[,HOST:PORT…]",
        ),
    ] = None,
    tls: Annotated[
        str | None,
        typer.Option("--tls", envvar="SWARM_TLS", metavar="DIR", help="Directory with node.key, node.pem and ca.pem"),
    ] = None,
    lab: Annotated[
        str | None,
        typer.Option(
            "--lab", envvar="SWARM_LAB", metavar="NAME", autocompletion=completion.labs,
            help="Talk to this lab on this machine",
        ),
    ] = None,
    node: Annotated[
        str | None,
        typer.Option(
            "--node", envvar="SWARM_NODE", metavar="NAME", autocompletion=completion.hosts,
            help="Talk only to this host of the lab",
        ),
    ] = None,
    named: Annotated[
        str | None,
        typer.Option(
            "--context", "-c", metavar="NAME", autocompletion=completion.contexts,
            help="Talk to the swarm of this context; overrides SWARM_CONTEXT and `context use`",
        ),
    ] = None,
    _install_completion: shells.Install = None,
    _show_completion: shells.Show = None,
    _version: Annotated[
        bool, typer.Option("--version", callback=_print_version, is_eager=True, help="Show the version and exit")
    ] = False,
) -> None:  # fmt: skip
    # Options on the command line override environment variables, even if these set other options.
    if named is not None:
        if not named or any(_is_option(context, name) for name in ("host", "tls", "lab")):
            raise typer.BadParameter("give a name, and none of --host, --tls and --lab", param_hint="--context")
        host, lab, node = None, None, (node if _is_option(context, "node") else None)
    elif _is_option(context, "host"):
        lab, node = (lab if _is_option(context, "lab") else None), (node if _is_option(context, "node") else None)
    elif _is_option(context, "lab") or _is_option(context, "node"):
        host = None
    elif _is_option(context, "tls"):
        lab = node = None
    if _is_option(context, "tls") and not host:
        raise typer.BadParameter(
            "the certificate is for a manager's network port; give that with --host HOST:PORT", param_hint="--tls"
        )
    context.obj = context.obj or Target(host=host, tls=tls, lab=lab, node=node, context=named)


def _is_option(context: typer.Context, name: str) -> bool:
    source = context.get_parameter_source(name)
    return source is not None and source.name == "COMMANDLINE"


@cache
def root_command() -> Any:
    """The tree of commands. Building it takes longer than most commands, so a process does that once."""
    return typer.main.get_command(app)


def run(arguments: Sequence[str], target: Target | None = None, fail: Callable[[str, int], int] | None = None) -> int:
    """Runs one command line and returns its exit code. `target` replaces the global options.

    `fail` gets the sentence and the exit code of an error, instead of the terminal."""
    try:
        if shells.COMPLETION_VARIABLE in os.environ:
            shells.prepare()
        words = shells.with_login_shell(arguments)
        result = root_command().main(words, prog_name=shells.PROGRAM, standalone_mode=False, obj=target)
        sys.stdout.flush()
        return result if isinstance(result, int) else 0
    except (KeyboardInterrupt, typer.Abort, BrokenPipeError, SystemExit) as end:
        return _exit_code(end)
    except Exception as error:
        if os.environ.get("SWARMCTL_DEBUG", "") not in ("", "0"):
            raise
        return _report(error, fail or _fail)


def _exit_code(end: BaseException) -> int:
    """The exit code after typer or a signal stopped the command."""
    reason = end.__cause__ or end.__context__
    if isinstance(end, KeyboardInterrupt) or (isinstance(end, typer.Abort) and isinstance(reason, KeyboardInterrupt)):
        return EXIT_INTERRUPTED
    if isinstance(end, BrokenPipeError):
        # The reader closed the pipe. Discard the rest of the buffer, so that the interpreter's exit does not fail too.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        return 0
    if isinstance(end, SystemExit):
        if isinstance(reason, BrokenPipeError):  # typer converted it to SystemExit
            return 0
        return end.code if isinstance(end.code, int) else EXIT_INTERNAL
    return _fail("aborted", EXIT_INTERNAL)


def _report(error: Exception, fail: Callable[[str, int], int]) -> int:
    """Prints an error as a sentence and returns its exit code."""
    show = getattr(error, "show", None)
    if show is not None:  # a usage error from typer, which also prints the command's usage
        text = io.StringIO()
        show(text)
        sys.stderr.write(visible(text.getvalue()))
        return int(getattr(error, "exit_code", EXIT_USAGE))
    # No import is necessary: if the error is a SwarmError, its module is loaded already.
    errors = sys.modules.get("swarm.basics.errors")
    if errors is not None and isinstance(error, errors.SwarmError):
        return fail(str(error), error.exit_code)
    if isinstance(error, UnicodeEncodeError) and error.encoding == "utf-8":  # an argument contains invalid UTF-8
        return fail(f"{error.object!r} is not text in UTF-8", EXIT_USAGE)
    if isinstance(error, OSError) and error.strerror:
        where = f"{error.filename}: " if error.filename else ""
        return fail(f"{where}{error.strerror.lower()}", EXIT_INTERNAL)
    return fail(
        f"swarmctl failed unexpectedly ({type(error).__name__}: {error}); SWARMCTL_DEBUG=1 shows where", EXIT_INTERNAL
    )


def _fail(sentence: str, exit_code: int) -> int:
    from orchestrator.cli.formatting import output

    output.alert("Error", sentence)
    return exit_code


def main() -> None:
    """The entry point."""
    streams.set_up()
    code = run(sys.argv[1:])
    with suppress(BrokenPipeError):
        sys.stdout.flush()
        sys.stderr.flush()
    # Exit without the slow shutdown of gRPC's threads and the interpreter. All output is written already.
    os._exit(code)
