"""Lets a lab reach whatever its machine reaches, and removes that access again.

The hosts share the machine's files, so they use its name servers. Their packets leave through the machine, which forwards and
masquerades them. But each host has a loopback interface of its own, so relays lead to the servers on the machine's.

* `machine`: reads the machine's name servers, HTTP proxy and networks. Begin here.
* `forwarding`: forwards and masquerades. `openings`: lets the lab pass the machine's firewalls.
* `relays`: starts the relays, and gives the hosts their proxy. `relay` is the process.
* `checks`: what `doctor` says about all this.
"""
