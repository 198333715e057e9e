"""The code that `agent` and `orchestrator` share. It imports neither.

* `v1`: the gRPC messages and services; `rpc`: channels and servers; `http`: the HTTP server
* `identity`: certificates, tokens and authorization; `monitoring`: metrics
* `builds`: the rules that clients and nodes share for build contexts; `images`: the formats of images
* `host`: subprocesses and signals; `specs`: the settings of services and their validation

The modules beside them hold errors, ids, clocks, well-known names, and the rules that both sides of a protocol must follow.
"""
