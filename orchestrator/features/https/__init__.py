"""Issues and renews the TLS certificates of routes, which map domains to services. Only the leader writes certificates.

`issuers` says who signs a domain, `upkeep` which certificates must exist, and `orders` when to check a domain and order its
certificate. `state` describes a certificate to users. These modules are pure. `keeper` runs their decisions: it signs with
`internal_ca`, and starts `client` as a child process for all calls to the outside. `staging` orders a test certificate.
`records` keeps the addresses of healthy proxies in DNS.

This package may import `identity` and the layers below it.
"""
