"""What both sides need of their host: subprocesses, logging, memory, tar archives, restic, conmon's socket.

It may import `swarm.errors`, `swarm.specs`, `swarm.identity` and other plain modules, but not `rpc` or `http`.
"""
