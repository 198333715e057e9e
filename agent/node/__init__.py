"""This host as a member of a swarm: joining, leaving, its role, its manager process, and checks of the host.

`membership` changes the state, and `member` connects session, tasks, networks and volumes while the node is in a swarm.
May import every package of the agent except `agent.services`.
"""
