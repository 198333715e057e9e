"""The stand-ins on which the product runs: processes, the network, the replicated log, containers and system calls."""
