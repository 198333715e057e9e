"""Only for upgrades: a running manager of an earlier release imports this name when it is first scraped."""

from orchestrator.prometheus.metrics import manager_page

__all__ = ["manager_page"]
