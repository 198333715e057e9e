"""What runs on a server, as root: `swarmctl system install` and `uninstall`. The package's scripts call the same commands.

* `layout`: the paths, and the units (the `.service` files here)
* `units`: reads units, and converts one that was written by hand; pure
* `installing`: groups, units, and the switch between versions
* `uninstalling`: the reverse; `agent.removal` does the work on the kernel's objects
"""
