"""Only for upgrades: the name that a running manager of an earlier release imports. The code is in `prometheus`."""
