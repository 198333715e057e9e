"""Sends read-only requests to many agents through their sessions, which saves a connection to each (`swarm.rpc.reads`).

`local` uses the sessions of this manager, and `service` those of all managers.
"""
