"""The scheduler's rules for tasks with volumes: where their data is, and whether they may use it. Pure."""
