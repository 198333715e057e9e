"""Checks that what worked with the last two releases still works in a swarm that was upgraded from them.

The inputs come from the releases' commits, because today's tests change together with the code. Each input goes to two
labs that the release has built: one still runs it, and the other runs this version. Start at `test_releases.py`.
"""
