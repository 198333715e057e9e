"""Copies volumes to other nodes, and takes snapshots for backups.

A *round* brings the copies of a volume up to date, and consists of *passes*, which are runs of rsync. `primary`
schedules the rounds, `sending` prepares one and records its result, `rounds` has its steps, and `transfer` runs one
pass. `generations` puts a copy into use after a failover or move.

May import the modules of `agent.volumes`, which never import this package.
"""
