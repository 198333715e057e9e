"""Runs a main service and its sidecars as one unit, a *pod*. `queries.pods` says which services form a pod.

* `tasks`: runs one task of each sidecar beside each task of the main service, and lists the sidecars in `Task.sidecars`.
* `updates`: updates the whole pod with the main service's settings, and keeps the sidecars' update statuses in step.
"""
