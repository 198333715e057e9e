"""IPv6 at the edge. Containers have IPv4 addresses and the kernel cannot translate, so a process relays published ports.

* `addresses`: the host's own IPv6 addresses and routes
* `listeners`: what the relay listens on, and where it connects (pure)
* `relay`, `streams`, `datagrams`: the process, and its TCP and UDP parts
* `client`: starts the relay and tells it the ports
"""
