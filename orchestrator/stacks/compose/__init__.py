"""Reads Compose files.

`loading` turns the text of files into a model, and `converting` turns a model into a `Stack` of specs for the managers.
Both are pure: they read only through functions that the caller passes. `keys` declares every key.
`printing` writes a model as one file again. `kubernetes` translates manifests into a document for `loading`.
`docker_swarm` goes the other way: it writes Compose files for what a Docker Swarm runs.
"""
