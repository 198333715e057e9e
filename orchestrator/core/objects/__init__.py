"""Decides the changes for creating, updating and removing networks, volumes, secrets, configs and other plain objects.

An object is *plain* if the API's generic calls handle it. Pure. The API's calls and the steps of releases both use
these functions. Services have `orchestrator.core.services`.
"""
