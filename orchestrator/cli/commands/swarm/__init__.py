"""`swarmctl swarm` and `swarmctl cert`: membership, settings, certificates, snapshots. They share `cli.swarm_settings`."""
