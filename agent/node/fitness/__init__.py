"""This node's part in the verdict on hosts that only half work. The leader judges (`dispatcher/leader/fitness.py`).

* `disks` and `tunnels` measure. They count rounds, not seconds, so a time in which `swarmd` did not run proves nothing.
* `watch` runs the rounds, reports a fault, and makes the proxy obey the verdict.

Nothing here may wait for the disk, or for asyncio's threads, which a hung disk soon occupies.
"""
