"""The calls about stacks. `orchestrator.releases` decides and carries out what they ask for."""
