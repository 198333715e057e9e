"""`swarmctl doctor --full`: tries the swarm with real containers, through the calls that any client uses.

All objects belong to one stack that expires. It exists before anything else does, so the leader cleans up whatever dies.

    run                                the order of the checks
    hosts, overlay, serving, volumes   the checks
    trial                              the stack, and the calls that all checks share
    plan, results                      what to check where, and how that ended; pure
"""
