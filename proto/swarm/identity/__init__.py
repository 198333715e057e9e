"""Identity in a swarm: certificates, keys, tokens, roles, and which calls each role is allowed to make.

`authorization` decides all rights, and `redaction` hides fields. It imports only `swarm.v1`, `swarm.host.durable`,
`swarm.basics` and `swarm.network`.
"""
