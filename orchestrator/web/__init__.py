"""The manager's HTTP endpoints for Prometheus: metrics and service discovery. May import `findings` and the layers below it."""
