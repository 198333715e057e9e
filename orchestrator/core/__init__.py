"""The core of the manager: it replicates the desired state, turns it into tasks, and sends these to the nodes.

It never imports `features`. Begin with `controllers/loop.py`. A package may import only those listed below it.

    dispatcher/       the sessions with agents: assignments, statuses, heartbeats
    objects/          creates, updates and removes networks, volumes, secrets and other plain objects
    controllers/      create, replace and remove tasks
    identity/         the swarm's CA, enrolment, renewal, revocation, users
    services/         how a service may change, and whether an update has failed or succeeded
    teams/            what the members of a team may see and write
    allocator/        chooses addresses, ports, subnets and VNIs
    scheduler/        chooses a node for each task
    volumes/          where the data of each volume is, and which tasks may use it
    images/           the names of the swarm's own images, and the nodes that store them
    queries/          questions about a snapshot: pods, routes, the rules of teams, names
    store/            the replicated state: kinds of objects, snapshots, transactions, watches
    raft/             the replicated log, on a corrected pysyncobj
    consensus.py      the interface between raft and store
"""
