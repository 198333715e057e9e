"""A container's network namespace: its interfaces, routes and nftables rules.

Begin with `rules`, which balances each virtual IP over the tasks of its service. `interfaces` programs one namespace, and
`sandboxes` keeps all those of the host. `connections` says which connections a stopping task waits for.

Of the other directories of `agent.network`, it may import `host`, `dns` and `kernel`.
"""
