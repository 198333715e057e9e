"""Builds images from Dockerfiles. Start at `builder`.

    builder solving       the builds of a node, and the course of one build
    dockerfile/ graph     a Dockerfile becomes a graph of steps (pure)
    client transfer/      files, secrets and logins from the client
    bases sources         base images, and the other trees that steps read
    execution keys        runs the graph, and decides which steps are cached
    patching              adds only the changes of a large COPY to its earlier result
    cache retention       the results of steps and the cache mounts on disk, and when they are removed
    snapshots             mounts the file tree of a step
    files/                COPY, ADD and WORKDIR
    run/                  RUN: its container, mounts and network
    exporting             the image (`layers`, `configuration`), or the files for the client

May import `storage` and `registry`, and `agent.runtime` and `agent.network` for `RUN` steps.
"""
