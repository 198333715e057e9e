"""Real servers: the package, its installation on a host, and setup and upgrades over the user's own ssh.

Everything except `installation` runs on the user's machine, so it needs neither root nor modules that only Linux has.
"""
