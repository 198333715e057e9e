"""Replaces the long-lived processes that another version of `swarmd` has left: after an upgrade, and on the way back."""
