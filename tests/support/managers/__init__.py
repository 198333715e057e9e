"""Managers and their parts: in the test's process, or as processes on loopback."""
