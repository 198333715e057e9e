"""Members of the replicated log, with simulated links, disks and clocks. Start at `world`."""
