"""Whole clusters on one machine. Each host is a network namespace with its own daemons, state and links.

* `lab`: the operations behind `swarmctl lab`. `quickstart` and `monitoring` build on them.
* `layout`: names, addresses and paths. `formation`: creates the swarm and joins the hosts.
* `wiring`: namespaces, links, mounts and cgroups. `hosts`: the daemons. `registry`: the image registry.
* `outside`: lets the lab reach what its machine reaches.
* `disks`: disks that forget unsynced writes. `forwarder`: ports of 127.0.0.1 that lead to the hosts.
* `faults`: hosts that half work. `links`: bad network links. `amounts`: how bad.
* `memory`: the memory of a host. `requirements`: what the machine must have.

The lab uses `swarmd` as an operator of real hosts would. It imports only `swarm` and `orchestrator.client`.
"""

import os

# Silence gRPC's messages on stderr, which would mix with ours. gRPC reads this variable when it is imported.
os.environ.setdefault("GRPC_VERBOSITY", "NONE")
# `su` without a dash keeps the user's PATH, which lacks nft and haproxy on Debian. The hosts' daemons inherit this one.
os.environ["PATH"] = ":".join(dict.fromkeys([*os.get_exec_path(), "/usr/local/sbin", "/usr/sbin", "/sbin"]))
