"""Runs the `RUN` steps of a build. Start at `runner`.

May import `agent.runtime` and `agent.network`, and of the build `graph`, `cache`, `sources`, `snapshots` and `progress`.
"""
