"""Converts what earlier releases have stored to today's shape, so that no decision needs to know another.

The leader of a swarm below `SUPPORTED` does this before it starts its loops, and it accepts no other write meanwhile. The
changes go through Raft, because the managers replay old entries and compare their states. Each step is a pure function that
returns nothing for converted objects. So if the leader fails in the middle, the next one finishes the work.

All results are valid at level `OLDEST`, so the swarm can still go back to the previous release.

    steps       runs the steps, and ends the delay of the clean-up
    settings    the cluster: its level, its defaults, and that delay
    statuses    the causes in the statuses of tasks, nodes and updates
    roles       what earlier releases took each service for
    requests    the requests of stacks
"""
