"""Checks the services that have the label `swarm.quorum` or `swarm.singleton`. Pure. Begin with `labels`."""
