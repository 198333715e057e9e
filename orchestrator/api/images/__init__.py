"""The swarm's own images: the `calls` about them, `resolving` the names of services' images, and asking nodes (`on_nodes`)."""
