"""The calls about stacks. `orchestrator.delivery.releases` decides and carries out what they ask for."""
