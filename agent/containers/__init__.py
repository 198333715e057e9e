"""The container engine of a node. Every container starts and stops here, whether it belongs to a task or is standalone.

Begin with `container` and `launch`.

* `engine`: the table of all containers. `container`: one of them. `states`: its state table.
* `launch`: the ordered steps that create a container. `settings` and `host_files` serve them.
* `health`: health and readiness checks. `url_checks`: those by HTTP or TCP.
* `listeners`: the ports on which a container listens. `events`: the node's event feed.

It imports the runtime, images, volumes, networks and logs. It does not import its two callers, `agent.tasks` and
`agent.standalone`. They decide when a container starts and stops, and they keep its record.
"""
