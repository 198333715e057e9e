"""The manager, and the clients that talk to it. It imports `swarm`, and never `agent`.

docs/internals/architecture.md follows one command through these folders. The core is marked with a star; begin with
`controllers/loop.py`. A package may import only those below it, and the clients import nothing of the manager.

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

    manager/          its process: start, leadership, roles, autolock, recovery
    backups/          has the nodes back up, restore and copy volumes
  * dispatcher/       the sessions with agents: assignments, statuses, heartbeats
    prometheus/       the endpoints for metrics and service discovery
    api/              the gRPC services for users
    delivery/         takes a change of a stack to production: Git, requests, rehearsals, releases
    objects/          creates, updates and removes networks, volumes, secrets and other plain objects
    notifications/    sends problems to a webhook
    forecast/         says what the loss of some nodes would break
    findings/         finds all problems, for status, dashboards, metrics and notifications
    https/            the certificates of routes: the internal CA, ACME orders
  * controllers/      create, replace and remove tasks
    identity/         the swarm's CA, enrolment, renewal, revocation, users
    services/         how a service may change, and whether an update has failed or served
    teams/            what the members of a team may see and write
  * allocator/        chooses addresses, ports, subnets and VNIs
    images/           the names and holders of the swarm's own images
  * scheduler/        chooses a node for each task
    queries/          questions about a snapshot: pods, routes, the rules of teams, names
  * store/            the replicated state: kinds of objects, snapshots, transactions, watches
  * raft/             the replicated log, on a corrected pysyncobj
    consensus.py      the interface between raft and store

Both the clients and the manager:

    stacks/           Compose files, and the plan that deploys them
    monitoring/       the stack of `swarmctl monitoring`, with the alert rules and dashboards
    docker/           translates to and from Docker's JSON
    validation/       checks the specs in requests

Only for upgrades:

    sources/          the old names by which a running manager of an earlier release starts programs
"""
