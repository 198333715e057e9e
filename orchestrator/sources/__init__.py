"""Only for upgrades: the names that a running manager of an earlier release starts. The code is in `delivery.sources`."""
