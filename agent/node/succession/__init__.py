"""Replaces the long-lived processes that another version of `swarmd` has left: after an upgrade, and on the way back.

`replacement` has the rule. `launcher` starts a resolver of any version on the sockets of its predecessor. `__main__` applies
the rule for a release that does not know it.
"""
