"""The managers' real store and decisions, with models of agents and users. Start at `world`."""
