"""What the agent needs from its host: paths (`layout`), disks, mounts, processes and inotify.

It imports no other package of the agent.
"""
