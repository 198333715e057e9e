"""The manager's HTTP endpoints for Prometheus: metrics and service discovery.

Begin with `server`, which serves the manager's `metrics` and the targets of `discovery`. `monitoring_port` serves the metrics
of all nodes at one address, and through `task_relay` those of tasks. `scrape_watch` asks Prometheus which tasks it cannot read.
May import `api` and the layers below it.
"""
