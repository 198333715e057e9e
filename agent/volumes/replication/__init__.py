"""Copies volumes to other nodes, and takes snapshots for backups.

`primary` schedules the rounds, `rounds` runs one, and `transfer` is one rsync pass. `generations` activates a copy after a
failover or move. May import the modules of `agent.volumes`, which never import this package.
"""
