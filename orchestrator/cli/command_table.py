"""The commands of `swarmctl`: the name of each, its line in the help, and the function that runs it.

The functions are in `orchestrator.cli.commands`, and are imported when they run (`startup.lazy`).
"""

from dataclasses import replace

from orchestrator.cli.startup.lazy import REST_IS_COMMAND, CommandEntry, CommandGroup, object_group


def _files(noun: str) -> CommandGroup:
    """The commands for secrets or configs. `rotate` replaces the content."""
    group = object_group(f"Manage {noun}s", ".files", noun, prefix=f"{noun}_")
    update = CommandEntry(f".files:{noun}_update", f"Change a {noun}, and replace the tasks that use it")
    return CommandGroup(
        group.help, {**group.commands, "update": update, "rotate": CommandEntry(update.target, "The same as update")}
    )


# In `run` and `create`, -h is --hostname, as in Docker.
_RUN_SETTINGS = {**REST_IS_COMMAND, "help_option_names": ["--help"]}
_FOR_CONTAINERS = {
    "run": CommandEntry(".container.run:run", "Run a command in a new container on one host", _RUN_SETTINGS),
    "create": CommandEntry(".container.run:create", "Create a container without starting it", _RUN_SETTINGS),
    "ps": CommandEntry(".container.listing:ps", "List standalone containers"),
    "start": CommandEntry(".container.lifecycle:start", "Start stopped containers"),
    "stop": CommandEntry(".container.lifecycle:stop", "Stop containers"),
    "restart": CommandEntry(".container.lifecycle:restart", "Restart containers"),
    "kill": CommandEntry(".container.lifecycle:kill", "Send a signal to containers"),
    "pause": CommandEntry(".container.lifecycle:pause", "Pause all processes of containers"),
    "unpause": CommandEntry(".container.lifecycle:unpause", "Resume paused containers"),
    "wait": CommandEntry(".container.lifecycle:wait", "Wait until containers exit"),
    "rm": CommandEntry(".container.lifecycle:rm", "Remove containers"),
    "rename": CommandEntry(".container.lifecycle:rename", "Rename a container"),
    "update": CommandEntry(".container.lifecycle:update", "Change the limits of containers"),
    "inspect": CommandEntry(".container.listing:inspect", "Show details of any object, with Docker's fields"),
    "port": CommandEntry(".container.listing:port", "Show the published ports of a container"),
    "diff": CommandEntry(".container.listing:diff", "Show which files of a container differ from its image"),
    "commit": CommandEntry(".container.lifecycle:commit", "Create an image from a container"),
    "export": CommandEntry(".container.lifecycle:export", "Export a container's filesystem as a tar archive"),
    "logs": CommandEntry(".service.logs:target_logs", "Show the logs of a stack, service or container"),
    "stats": CommandEntry(".container.stats:stats", "Show the resource usage of stacks, services or containers"),
    "top": CommandEntry(".container.stats:top", "Show the processes of a stack, service or container"),
    "exec": CommandEntry(".container.exec:exec_", "Run a command in a service or container", REST_IS_COMMAND),
    "debug": CommandEntry(".container.exec:debug", "Open a shell in a service whose image has none", REST_IS_COMMAND),
    "cp": CommandEntry(".container.cp:cp", "Copy files to or from a service or container"),
    "port-forward": CommandEntry(".container.port_forward:port_forward", "Forward ports to a service or container"),
    "attach": CommandEntry(".container.exec:attach", "Attach to the main process of a service or container"),
}
CONTAINER_COMMANDS = {name: replace(entry, has_hints=True) for name, entry in _FOR_CONTAINERS.items()}

GROUPS: dict[str, CommandGroup] = {
    "service": CommandGroup(
        "Run and change services",
        {
            "create": CommandEntry(".service.create:create", "Create a service", REST_IS_COMMAND),
            "ls": CommandEntry(".service.listing:ls", "List services"),
            "ps": CommandEntry(".service.listing:ps", "List the tasks of services"),
            "inspect": CommandEntry(".service.listing:inspect", "Show details of services"),
            "scale": CommandEntry(".service.scale:scale", "Set the number of replicas of services"),
            "update": CommandEntry(".service.update:update", "Change a service"),
            "rollback": CommandEntry(".service.scale:rollback", "Roll a service back to an earlier revision"),
            "promote": CommandEntry(".service.canary:promote", "Update a service to the revision of its canary"),
            "compare": CommandEntry(
                ".service.canary:compare", "Compare the errors and latency of a service's revisions"
            ),
            "explain": CommandEntry(".system.status:explain", "Explain the placement of a service's tasks"),
            "history": CommandEntry(".service.revisions:history", "List the revisions of a service"),
            "diff": CommandEntry(".service.revisions:diff", "Show what differs between two revisions"),
            "stop": CommandEntry(".service.scale:stop", "Stop the tasks of services, which can be started again"),
            "start": CommandEntry(".service.scale:start", "Start services that were stopped"),
            "restart": CommandEntry(".service.scale:restart", "Replace the tasks of services"),
            "run": CommandEntry(".service.run:run", "Run a one-off command with a service's settings", REST_IS_COMMAND),
            "rebalance": CommandEntry(".service.rebalance:rebalance", "Move tasks from crowded nodes to emptier ones"),
            "move": CommandEntry(".service.move:move", "Move a service to another node, with its volumes"),
            "logs": CommandEntry(".service.logs:logs", "Show the logs of a service or a task"),
            "rm": CommandEntry(".service.listing:rm", "Remove services"),
        },
    ),
    "route": CommandGroup(
        "Manage the HTTPS domains of services, and their certificates",
        {
            "ls": CommandEntry(".routes:ls", "List the domains of services, and the state of their certificates"),
            "ca": CommandEntry(".site_certificates:ca", "Print the certificate of the internal CA"),
            "logs": CommandEntry(".service.logs:access_logs", "Show the requests that the proxies got"),
            "renew": CommandEntry(".site_certificates:renew", "Renew certificates now, or retry their orders"),
        },
    ),
    "trust": CommandGroup(
        "Manage the rules for signed images",
        {
            "add": CommandEntry(".trust:add", "Require signatures for a registry or repository"),
            "ls": CommandEntry(".trust:ls", "List the rules"),
            "inspect": CommandEntry(".trust:inspect", "Show the details of rules"),
            "verify": CommandEntry(".trust:verify", "Check images against their rules"),
            "rm": CommandEntry(".trust:rm", "Remove rules"),
        },
    ),
    "console": CommandGroup(
        "Serve the web console at a domain, for users who log in",
        {
            "enable": CommandEntry(".console:enable", "Turn the console on, or change its domain"),
            "disable": CommandEntry(".console:disable", "Turn the console off"),
            "open": CommandEntry(".console:open_", "Print and open a link that logs you in"),
        },
    ),
    "stack": CommandGroup(
        "Deploy Compose files, from this machine or from Git",
        {
            "deploy": CommandEntry(".stack.deploy:deploy", "Create a stack, or change what differs from its files"),
            "follow": CommandEntry(".source.follow:follow", "Deploy a stack from a Git repository after each push"),
            "follow-images": CommandEntry(".source.images:follow_images", "Notify of new images, or release them"),
            "ls": CommandEntry(".stack.listing:ls", "List stacks"),
            "services": CommandEntry(".stack.listing:services", "List the services of a stack"),
            "ps": CommandEntry(".stack.listing:ps", "List the tasks of a stack"),
            "logs": CommandEntry(".stack.listing:logs", "Show the logs of a stack"),
            "diff": CommandEntry(".stack.diff:diff", "Show what a deployment would change"),
            "history": CommandEntry(".stack.releases:history", "List the releases of a stack"),
            "approve": CommandEntry(".stack.approval:approve", "Continue a request that waits for approval"),
            "rollback": CommandEntry(".stack.releases:rollback", "Return a stack to a release that served"),
            "backups": CommandEntry(".stack.backups:backups", "List the backups of a stack, or make one now"),
            "restore": CommandEntry(".stack.backups:restore", "Return a stack's volumes and release to a backup"),
            "config": CommandEntry(".stack.listing:config", "Print the merged Compose files"),
            "schema": CommandEntry(".stack.listing:schema", "Print the JSON schema of Compose files, for editors"),
            "rm": CommandEntry(".stack.removal:rm", "Remove stacks"),
        },
    ),
    "source": CommandGroup(
        "Manage the Git repositories and images that stacks follow",
        {
            "ls": CommandEntry(".source.managing:ls", "List the stacks that follow a repository or images"),
            "show": CommandEntry(".source.managing:show", "Show the last commits of a stack, and its drift"),
            "logs": CommandEntry(".source.managing:logs", "Show the output of the last deployment"),
            "update": CommandEntry(".source.update:update", "Change some options, and keep the others"),
            "sync": CommandEntry(".source.managing:sync", "Deploy the newest commit, and poll images now"),
            "pause": CommandEntry(".source.managing:pause", "Deploy no further commits or images"),
            "resume": CommandEntry(".source.managing:resume", "Deploy new commits and images again"),
            "webhook": CommandEntry(".source.managing:webhook", "Print a new URL that triggers a poll"),
            "inspect": CommandEntry(".source.managing:inspect", "Show details of sources"),
            "rm": CommandEntry(".source.managing:rm", "Stop following; the stacks keep running"),
        },
    ),
    "node": CommandGroup(
        "Manage the hosts of the swarm",
        {
            "ls": CommandEntry(".nodes:ls", "List nodes"),
            "add": CommandEntry(".swarm.over_ssh:add", "Add servers to the swarm over ssh"),
            "inspect": CommandEntry(".nodes:inspect", "Show details of nodes"),
            "ps": CommandEntry(".nodes:ps", "List the tasks on nodes"),
            "update": CommandEntry(".nodes:update", "Change a node's availability, role or labels"),
            "drain": CommandEntry(".maintenance.drain:drain", "Move all tasks and volumes away from a node"),
            "reboot": CommandEntry(".maintenance.reboot:reboot", "Reboot hosts over ssh, one at a time"),
            "replace": CommandEntry(".maintenance.replace:replace", "Replace a live or dead node with another host"),
            "promote": CommandEntry(".nodes:promote", "Promote nodes to managers"),
            "demote": CommandEntry(".nodes:demote", "Demote managers to workers"),
            "lead": CommandEntry(".nodes:lead", "Make a manager the leader"),
            "rm": CommandEntry(".nodes:rm", "Remove nodes from the swarm"),
        },
    ),
    "container": CommandGroup(
        "Manage standalone containers: run, ps, stop, rm and more\n\n"
        "`ls` is the same as `ps`. All others but `prune` also work without the word `container`, as in `swarmctl run`.",
        {
            "ls": CONTAINER_COMMANDS["ps"],
            **CONTAINER_COMMANDS,
            "prune": CommandEntry(".container.lifecycle:prune", "Remove all stopped containers"),
        },
    ),
    "network": CommandGroup(
        "Manage networks",
        {
            "create": CommandEntry(".networks:create", "Create a network"),
            "ls": CommandEntry(".networks:ls", "List networks"),
            "inspect": CommandEntry(".networks:inspect", "Show details of networks"),
            "rm": CommandEntry(".networks:rm", "Remove networks"),
            "prune": CommandEntry(".networks:prune", "Remove the networks that no service uses"),
            "connect": CommandEntry(".networks:connect", "Connect a container to a network"),
            "disconnect": CommandEntry(".networks:disconnect", "Disconnect a container from a network"),
        },
    ),
    "team": CommandGroup(
        "Manage teams: what they own, and their quotas",
        {
            **object_group("", ".teams", "team").commands,
            "usage": CommandEntry(".teams:usage", "Show the quotas and limits of teams, and their use"),
            "key": CommandEntry(".teams:key", "Print the public key with which SOPS encrypts files"),
        },
    ),
    "secret": _files("secret"),
    "config": _files("config"),
    "plugin": CommandGroup(
        "Manage the volume plugins of all nodes",
        {
            "install": CommandEntry(".plugins:install", "Install a volume plugin on all nodes"),
            "ls": CommandEntry(".plugins:ls", "List plugins, and how many nodes run them"),
            "inspect": CommandEntry(".plugins:inspect", "Show details of plugins"),
            "set": CommandEntry(".plugins:set_", "Change the settings of a plugin"),
            "enable": CommandEntry(".plugins:enable", "Start a plugin on all nodes"),
            "disable": CommandEntry(".plugins:disable", "Stop a plugin on all nodes"),
            "upgrade": CommandEntry(".plugins:upgrade", "Change a plugin's image, and keep its settings"),
            "rm": CommandEntry(".plugins:rm", "Remove plugins"),
        },
    ),
    "volume": CommandGroup(
        "Manage volumes",
        {
            "create": CommandEntry(".volume.volumes:create", "Declare a volume"),
            "ls": CommandEntry(".volume.volumes:ls", "List volumes, and the nodes that hold them"),
            "inspect": CommandEntry(".volume.volumes:inspect", "Show details of volumes"),
            "update": CommandEntry(".volume.copies:update", "Change the labels, copies and backups of volumes"),
            "move": CommandEntry(".volume.move:move", "Move a volume to another node, with its tasks"),
            "promote": CommandEntry(".volume.copies:promote", "Fail over to a copy of a volume whose node is lost"),
            "rm": CommandEntry(".volume.volumes:rm", "Remove volumes"),
            "prune": CommandEntry(".volume.volumes:prune", "Remove unused volumes"),
            "backup": CommandEntry(".volume.backups:backup", "Write a volume to stdout as a tar archive"),
            "backups": CommandEntry(
                ".volume.backups:backups", "List the scheduled backups of a volume, or make one now"
            ),
            "restore": CommandEntry(
                ".volume.backups:restore", "Replace a volume's content with a backup or an archive"
            ),
        },
    ),
    "image": CommandGroup(
        "Build, move and list images on a host",
        {
            "build": CommandEntry(".image.build:build", "Build an image from a directory"),
            "pull": CommandEntry(".image.images:pull", "Pull images from a registry"),
            "push": CommandEntry(".image.push:push", "Push images to the swarm, or to a registry"),
            "ls": CommandEntry(".image.images:ls", "List the images of a host"),
            "inspect": CommandEntry(".image.images:inspect", "Show details of a host's images"),
            "tag": CommandEntry(".image.images:tag", "Add a tag to an image"),
            "rm": CommandEntry(".image.images:rm", "Remove images from a host"),
            "prune": CommandEntry(".image.images:prune", "Remove unused images from a host"),
            "import": CommandEntry(".image.images:import_", "Create an image from a root filesystem (tar)"),
            "load": CommandEntry(".image.images:load", "Load images from an archive"),
            "save": CommandEntry(".image.images:save", "Save images to an archive"),
        },
    ),
    "registry": CommandGroup(
        "Manage the swarm's registry credentials",
        {
            "ls": CommandEntry(".image.login:ls", "List the registries that the swarm is logged in to"),
            "login": CommandEntry(".image.login:login", "Log the whole swarm in to a registry"),
            "logout": CommandEntry(".image.login:logout", "Remove the swarm's credentials for registries"),
        },
    ),
    "swarm": CommandGroup(
        "Initialize, join, leave and configure the swarm",
        {
            "init": CommandEntry(".swarm.membership:init", "Initialize a swarm on this host, or on servers over ssh"),
            "join": CommandEntry(".swarm.membership:join", "Join this host to a swarm"),
            "join-token": CommandEntry(".swarm.membership:join_token", "Show or rotate join tokens"),
            "rejoin": CommandEntry(".swarm.rejoin:rejoin", "Renew expired certificates, and find managers that moved"),
            "leave": CommandEntry(".swarm.membership:leave", "Remove this host from its swarm"),
            "unlock": CommandEntry(".swarm.unlock:unlock", "Unlock this host's manager after it restarted"),
            "unlock-key": CommandEntry(".swarm.unlock:unlock_key", "Show or rotate the key that unlocks managers"),
            "update": CommandEntry(
                ".swarm.membership:update", "Change settings: floating addresses, ACME, backups and more"
            ),
            "upgrade": CommandEntry(".swarm.upgrade:upgrade", "Upgrade every host over ssh, or go back"),
            "recommended": CommandEntry(".swarm.recommended:recommended", "Show and turn on the recommended settings"),
            "notify": CommandEntry(
                ".swarm.notifications:notify", "Send alerts about problems to a webhook, or test it"
            ),
            "recover": CommandEntry(".swarm.membership:recover", "Recover from a lost quorum with this manager alone"),
            "snapshot": CommandEntry(".swarm.snapshots:app", "Save, inspect and restore the state of the swarm"),
            "resume": CommandEntry(".swarm.snapshots:resume", "Let a restored swarm take the place of the original"),
            "rotate-keys": CommandEntry(".swarm.encryption:rotate_keys", "Replace the keys that encrypt traffic"),
            "ca": CommandEntry(".swarm.ca:ca", "Print the certificate of the swarm's CA, or replace the CA"),
        },
    ),
    "system": CommandGroup(
        "Show and free disk space; install and uninstall swarmd",
        {
            "df": CommandEntry(".system.disk:df", "Show what takes disk space on the nodes"),
            "prune": CommandEntry(".system.disk:prune", "Remove what no task uses from all nodes"),
            "info": CommandEntry(".system.info:info", "Show this host, its swarm and the managers' consensus"),
            "events": CommandEntry(".system.events:events", "Show what happened in the swarm"),
            "dial-stdio": CommandEntry(
                ".system.dial_stdio:dial_stdio", "Serve `docker -H ssh://…` on this host", hidden=True
            ),
            "install": CommandEntry(".system.installation:install", "Run swarmd as a systemd service of this host"),
            "uninstall": CommandEntry(
                ".system.installation:uninstall", "Remove swarmd and its containers from this host"
            ),
        },
    ),
    "context": CommandGroup(
        "Name several swarms, and switch between them",
        {
            **object_group("", ".contexts", "context").commands,
            "use": CommandEntry(".contexts:use", "Send all later commands to this swarm"),
            "show": CommandEntry(".contexts:show", "Print the name of the context in use"),
        },
    ),
    "monitoring": CommandGroup(
        "Run Prometheus, which keeps the metrics for charts and alerts",
        {
            "enable": CommandEntry(".monitoring:enable", "Run Prometheus with alert rules for all nodes"),
            "open": CommandEntry(".monitoring:open_", "Make Prometheus available to a browser on this machine"),
            "config": CommandEntry(".monitoring:config", "Print the Compose file of the monitoring stack"),
            "scrape-config": CommandEntry(
                ".monitoring:scrape_config", "Print what a Prometheus outside the swarm needs"
            ),
            "disable": CommandEntry(".monitoring:disable", "Remove the monitoring stack, and revoke its token"),
        },
    ),
    "user": CommandGroup(
        "Invite users, and log in",
        {
            "login": CommandEntry(".user.login:login", "Log in to a swarm"),
            "logout": CommandEntry(".user.login:logout", "End your session"),
            "whoami": CommandEntry(".user.login:whoami", "Show your name and rights"),
            "invite": CommandEntry(".user.invitations:invite", "Create a user, and print an invitation"),
            "token": CommandEntry(".user.invitations:token", "Create a user, and print a token for CI"),
            "address": CommandEntry(".user.invitations:address", "Print the address for logins with OIDC"),
            **object_group("", ".user.users", "user").commands,
            "sessions": CommandEntry(".user.invitations:sessions", "List a user's sessions, invitations and tokens"),
            "revoke": CommandEntry(".user.invitations:revoke", "End a user's sessions, invitations and tokens"),
        },
    ),
    "provider": object_group("Manage identity providers (OIDC)", ".user.providers", "provider"),
    "cert": CommandGroup(
        "Manage certificates for users and external servers",
        {
            "issue": CommandEntry(".swarm.certificates:issue", "Create a key and issue a certificate for it"),
            "ls": CommandEntry(".swarm.certificates:ls", "List the certificates that have not expired"),
            "revoke": CommandEntry(".swarm.certificates:revoke", "Revoke certificates"),
        },
    ),
}

COMMANDS: dict[str, CommandEntry] = {
    **CONTAINER_COMMANDS,
    "import": CommandEntry(".stack.docker_import:import_", "Write Compose files for what a Docker Swarm runs"),
    "login": CommandEntry(".image.login:login", "Log the whole swarm in to a registry"),
    "logout": CommandEntry(".image.login:logout", "Remove the swarm's credentials for registries"),
    "status": CommandEntry(".system.status:status", "Show all problems of the swarm, and what to do"),
    "watch": CommandEntry(".system.watch:watch", "Show the swarm live in this terminal"),
    "events": CommandEntry(".system.events:events", "Show what happened in the swarm"),
    "audit": CommandEntry(".system.audit:audit", "Show who did what in the swarm"),
    "dashboard": CommandEntry(".system.dashboard:dashboard", "Show the web console in your own browser"),
    "docker-api": CommandEntry(".system.docker_api:docker_api", "Let Docker's own clients manage the swarm"),
    "doctor": CommandEntry(".system.doctor:doctor", "Check the hosts and their network for problems"),
    "lab": CommandEntry(".lab:app", "A whole swarm on this machine, each host a network namespace"),
    "info": CommandEntry(".system.info:info", "Show this host, its swarm and the managers' consensus"),
    "version": CommandEntry(".system.info:version", "Show the versions of swarmctl and the manager"),
}

# Docker's short forms of `image build` and the like. Help does not list them.
SHORT_FORMS = {
    **{name: name for name in ("build", "load", "pull", "push", "save", "tag")}, "images": "ls", "rmi": "rm",
}  # fmt: skip
COMMANDS.update({short: replace(GROUPS["image"].commands[name], hidden=True) for short, name in SHORT_FORMS.items()})

# The sections of `--help`, by task. Only `container --help` lists the commands that take nothing but standalone containers.
SECTIONS = {
    "Common Commands": "stack, service, status, logs, stats, exec",
    "Debugging Commands": "debug, cp, top, port-forward, attach, inspect, doctor",
    "Monitoring Commands": "watch, dashboard, console, monitoring, swarm notify, events",
    "Application Commands": "route, volume, network, secret, config, image, source, import, container",
    "Swarm Commands": "swarm, node, context, lab, plugin, system, docker-api, info, version",
    "Access Commands": "user, team, provider, cert, audit, login, logout, registry, trust",
}

# What to use instead of Docker's other commands.
INSTEAD = {"compose": "stack deploy", "up": "stack deploy", "down": "stack rm"}
