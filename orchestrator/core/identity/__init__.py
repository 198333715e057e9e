"""Cluster membership: the CA and its rotation, joining, certificate renewal, and revocation.

It may import `store`, `allocator` and `validation`. The nodes' side is in `swarm.identity` and `swarm.enrolment`.
"""
