"""What the agent needs from its host: paths (`layout`), disks, mounts, processes, /proc, inotify and fanotify.

It imports no other package of the agent.
"""
