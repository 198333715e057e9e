"""Volumes and their copies on real disks."""
