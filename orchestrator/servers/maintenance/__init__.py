"""The decisions of `node replace` and `node reboot`.

Each step follows from the current state of the swarm and its hosts. So the same command continues after an interruption.
"""
