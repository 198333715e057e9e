"""`swarmctl service`, and `node drain`. The flags of `create` and `update` come from `swarm.specs`."""
