"""Removes all that `swarmd` has made on this host, for `swarmctl system uninstall`: `python -m agent.removal OPTIONS`.

It runs after the daemon has stopped or died, and needs only the kernel and the files. Each step finds what is left, so an
interrupted removal can be repeated.

* `programs`: stops containers and our other processes, and removes their cgroups
* `network`: interfaces, nftables tables, firewall rules and sysctls
* `files`: mounts, directories and sockets
"""
