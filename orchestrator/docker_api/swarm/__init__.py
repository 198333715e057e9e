"""The endpoints of the swarm's objects: services, tasks, nodes, overlay networks, secrets and configs.

They call the managers, and never import `node/`. `task_containers` is only for `swarmctl docker-api`.
"""
