"""Restores a stack: all its volumes from their backups, and the release that belongs to them.

The call only stores a plan (`plan`) in `Stack.restore`. The leader carries it out (`steps`, `orchestrator.backups.restores`).
So it depends on no client, and a new leader continues it. The call plays all steps on a copy of the state first
(`trial`). The leader repeats that just before it stops the services, because the backups may take hours to arrive.

    stage       what happens                                                after a failure
    FETCHING    the nodes fetch all backups; then the services stop         the services run, and nothing has changed
    REPLACING   lost volumes get a node, and each node replaces its files   the services stay stopped until it is repeated
    STARTING    the stack returns to the release; then the services start   the same
"""
