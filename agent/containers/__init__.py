"""The container engine of a node. Every container starts and stops here, whether it belongs to a task or is standalone.

Begin with `container`, which has the lifecycle of one container. Then read `launch`, which has its start sequence.

* `engine`: the table of all containers. `container`: one of them. `states`: its state table.
* `launch`: the ordered steps that create a container. `settings` and `host_files` serve them.
* `host_paths` remembers which host directories containers have used, so that none starts without its data.
* `host_copies` copies the host's paths for a container that must not touch them.
* `backends`: the parts of the node that containers use.
* `health`: health and readiness checks. `url_checks`: those with a URL. `grpc_health`, `h2c` and `check_requests` serve it.
* `listeners`: the ports on which a container listens. `events`: the node's event feed.
* `traffic` counts the data that leaves a container's network namespace. `exporters` reads its metrics for Prometheus.

It imports the runtime, images, volumes, networks and logs. It does not import its two callers, `agent.tasks` and
`agent.standalone`. They decide when a container starts and stops, and they keep its record.
"""
