"""The real control plane, with hosts whose tasks write to volumes. Start at `world`."""
