"""Builds stored objects and snapshots, for the tests of pure decisions."""
