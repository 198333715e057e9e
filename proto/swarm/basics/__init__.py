"""What all other packages need: errors, ids, clocks and well-known names. It imports only `swarm.v1`."""
