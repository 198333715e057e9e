"""Everything about registries except pulling and pushing, which buildah does.

`client` looks up digests and platforms over HTTP. `sources`, `proxies` and `credentials` make it use the same servers, routes
and credentials as buildah. Of `agent.images`, it imports only `reference` and `messages`.
"""
