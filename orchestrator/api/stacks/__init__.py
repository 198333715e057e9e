"""The calls about stacks. `orchestrator.features.delivery.releases` decides and carries out what they ask for."""
