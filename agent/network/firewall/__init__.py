"""The host's firewalls: lets the swarm's traffic pass them, and lets only members reach the cluster ports.

A packet must pass every table of the host, so an accept in our table cannot overrule a drop in another. Our table
therefore decides and marks the packets that may pass (`table`). Each foreign chain that would refuse them gets one rule
that accepts this mark (`openings`). If our table is gone, nothing is marked and the foreign firewall stays closed.

* `swarm.host.firewalls`: reads foreign rules, and says what they do with a packet (pure; labs use it too)
* `table`, `openings`, `problems`: our table, the rules for foreign chains, and what is still blocked (pure)
* `host`, `firewalld`: run nft, iptables and firewall-cmd
* `untracked`: spares the tunnels' packets the connection table, on a host without other firewalls
* `keeper`: follows the swarm's setting, its members and other programs' changes

The rule is not written into the firewalls' configuration files, because those are the operator's.
"""
