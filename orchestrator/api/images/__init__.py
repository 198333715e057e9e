"""The calls about the swarm's own images (`calls`), and what they ask the nodes (`on_nodes`)."""
