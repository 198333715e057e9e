"""Checks that what worked with the previous release still works in a swarm that was upgraded from it.

The inputs come from the release's commit, because today's tests change together with the code. Each input goes to two
labs that the release has built: one still runs it, and the other runs this version. Start at `test_previous_release.py`.
"""
