"""Issues and renews the TLS certificates of routes. Only the leader writes them.

`issuers` says who signs a domain, `upkeep` which certificates must exist, and `orders` when to check and order one.
`state` describes a certificate to users. These modules are pure. `keeper` runs their decisions: it signs with
`internal_ca`, and starts `client` as a child process for all calls to the outside. `staging` tries an order without
storing it.

This package may import `identity` and the layers below it.
"""
