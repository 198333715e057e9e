"""A real Prometheus, and the metrics that it stores."""
