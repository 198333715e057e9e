"""Keeps a reserve of the host's memory from its containers, and reports when the memory runs short or has run out.

`rules` decides, `kills` reads the kernel's log, and `keeper` connects them to the cgroup of the containers.
"""
