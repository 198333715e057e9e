"""Runs `swarmctl` in the test's process, against scripted or real managers."""
