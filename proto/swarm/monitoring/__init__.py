"""The daemons' Prometheus metrics: `table` declares them, and `exposition` collects and formats them. It imports nothing else
of `swarm`."""
