"""Calls about services and stacks. `calls` does the I/O, and `changes` decides what to write.

It may import the rest of `api` except `control` and `overview`.
"""
