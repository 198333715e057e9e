"""Runs a service and its sidecars as one unit. `queries.pods` says which services do, and what their tasks store.

* `tasks`: gives each task of the main service its sidecars, and keeps its list of them.
* `updates`: one update for the whole pod. The main service carries it out, and the statuses of the sidecars follow.
"""
