"""Turns a Dockerfile into the graph of a build, with BuildKit's semantics. Pure.

`swarm.builds.dockerfile` splits the file into stages and instructions. `planning.plan` finds the
needed `stages` and applies their instructions to a `state`: `settings` change the image's configuration, `running` and
`copying` add steps. `checks` finds likely mistakes, and `changes` applies settings without a build.
Every refusal is an InvalidArgument with file and line.

May import `graph`, `files.attributes` and `swarm`.

The parsers on PyPI lack arm64 wheels (`dockerfile`), maintenance (`dockerfile-parse`) or the expansion of variables
(`e2b-dockerfile-utils`), and none plans a build. `tests/cluster/differential` compares ours with Docker.
"""
