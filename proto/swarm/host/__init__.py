"""What both sides need of their host: subprocesses, durable files, logging, memory, cgroups, archives, restic, firewalls.

It may import `swarm.errors`, `swarm.specs` and other plain modules, but not `identity`, `rpc` or `http`.
"""
