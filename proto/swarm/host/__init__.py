"""What both sides need of their host: processes, durable files, logging, memory, cgroups, archives, restic, firewalls.

It may import `basics`, `text` and `specs`, but not `identity`, `rpc` or `http`.
"""
