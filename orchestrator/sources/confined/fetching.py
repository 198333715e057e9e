"""Only for upgrades: a running manager of an earlier release polls repositories by this name."""

import runpy

if __name__ == "__main__":
    runpy.run_module("orchestrator.features.delivery.sources.confined.fetching", run_name="__main__")
