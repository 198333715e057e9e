"""Turns servers into nodes: `swarmctl swarm init --ssh` and `swarmctl node add`.

    wishes       what the user asks for each host
    checks       why a host cannot take part (pure)
    choices      the addresses and roles of the hosts, and the address pool (pure)
    plan         combines these into the work for each host (pure)
    probes       tries whether the hosts reach each other at the planned addresses
    ports        tries whether a provider's firewall closes the swarm's ports
    steps        does the work over ssh

Nothing records how far a setup came. Each run reads the state of the hosts and does what is missing.
"""
