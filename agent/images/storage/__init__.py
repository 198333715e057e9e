"""The image store on disk: layers, root filesystems, pruning, and the buildah processes that change it.

May import `registry` and `agent.host`, but not `build`.
"""
