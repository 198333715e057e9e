"""The HTTP client for registries.

`lookups` chooses a server, and `client` talks to it. `sources`, `proxies` and `credentials` make them use the same servers,
routes and credentials as buildah. It knows nothing of the store.
"""
