"""Builds images with buildah. Start at `builder`.

May import `storage`, and `agent.runtime` and `agent.network` to restrict `RUN` steps.
"""
