"""Builds an image on a node, for `image build` and `stack deploy`.

    inputs        what the user wants to build, and the files, secrets and agents that this names
    flags         parses the values of the flags
    running       runs the build
    platforms     runs one build for each platform of a mixed swarm
    progress      shows its steps
    exports       writes the result's files for `--output`

A rebuild must start quickly, so `exports` is imported only when it is needed.
"""
