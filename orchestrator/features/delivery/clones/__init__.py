"""Clones of stacks, stacks that expire, and rehearsals. All state is stored, so any leader continues the work.

`settings` checks and stores these options of a deployment, and `volumes` plans what a clone gets. `rehearsals`,
`removal` and `images` decide the next steps. `keeping` takes them on the leader. `orchestrator.stacks.isolation` has the rules.
"""
