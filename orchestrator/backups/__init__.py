"""The leader's work on the data in volumes: it has the nodes back it up, restore it, and copy it.

Begin with `scheduled`, the loop that starts the backups that are due. `sets` backs up several volumes at one instant, and
`restores` brings a stack back. `read_back` looks for damage in the repositories.
`clone_agents` copies volumes for clones, and for the snapshots of `release_snapshots`.

These modules call agents and store the results. `controllers.volumes`, `api.restores` and `delivery` make the decisions.
"""
