"""Service settings, declared once for the command line, Compose files and the API.

This package uses the messages of `swarm.v1`. It does not depend on the command-line library or the cluster's state.

`services` and `containers` declare the settings, from the classes in `setting` and the value types in `values`. The other
modules parse and check one subject each, also for networks, volumes and images. docs/internals/extending.md has the recipe.
"""
