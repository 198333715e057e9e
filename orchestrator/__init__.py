"""The manager, and the clients that talk to it. It imports `swarm`, and never `agent`.

docs/internals/architecture.md follows one command through these folders. Begin with `core/controllers/loop.py`.
A package may import only those below it, and the clients import nothing of the manager.

The clients, which use only gRPC:

    swarmctl.py       the entry point of swarmctl
    cli/              its commands
    console/          the web pages of `swarmctl dashboard` and the console
    docker_api/       Docker's Engine API: HTTP to gRPC
    lab/              whole clusters on one machine
    servers/          installs, joins, upgrades and reboots real servers over ssh
    client/           the client library: endpoints, failover, exec sessions, logins
    wording/          times, sizes, objects and changes in words

The manager:

    manager/          its process: start, leadership, upgrades, roles, autolock, recovery
    backups/          has the nodes back up, restore and copy volumes
    prometheus/       the endpoints for metrics and service discovery
    api/              the gRPC services for users
    features/         what is built on the core: releases, Git, HTTPS, findings, notifications
    core/             the replicated state, and the loop that turns it into tasks on nodes

Both the clients and the manager:

    stacks/           Compose files, and the plan that deploys them
    monitoring/       the stack of `swarmctl monitoring`, with the alert rules and dashboards
    docker/           translates to and from Docker's JSON
    validation/       checks the specs in requests
"""
