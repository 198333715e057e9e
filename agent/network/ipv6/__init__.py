"""IPv6 at the edge. Containers have IPv4 addresses and the kernel cannot translate, so a process relays published ports.

* `addresses`: the host's own IPv6 addresses and routes
* `listeners`: the relay's listening addresses and their targets (pure)
* `relay`, `streams`, `datagrams`: the process, and its TCP and UDP parts
* `client`: starts the relay and tells it the ports
"""
