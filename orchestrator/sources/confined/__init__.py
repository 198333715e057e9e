"""Only for upgrades: each module starts the one with its name in `orchestrator.features.delivery.sources.confined`."""
