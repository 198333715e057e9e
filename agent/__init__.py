"""The node daemon, `swarmd`. It runs the tasks that managers assign to this host.

docs/internals/architecture.md follows one task and one packet through these folders. The core is marked with a star; begin
with `node/member.py`, which connects it. A package may import only those below it, and `swarm`, but never `orchestrator`.

    main.py daemon.py   read the options, and connect the packages
    removal/            removes all that swarmd has made, for `system uninstall`
    metrics.py          the agent's metrics for Prometheus
    services/           the agent's gRPC services
    node/               membership: joining, leaving, role, recovery, the manager process
  * tasks/              the state machine of a task, and the worker that runs it
    standalone/         standalone containers: names, links, restart policy
    plugins/            runs the swarm's managed plugins
  * containers/         the engine: start, stop, health checks, clean-up and events of every container
    images/             the image store, builds, registries, and transfers between nodes
    volumes/            volumes, their leases, and their copies on other nodes
    exec/               exec, attach, debug, cp and port-forward
  * session/            the session with a manager: assignments, status reports
    runtime/            runs containers with conmon and crun or runc
    proxy/              runs and configures HAProxy
  * network/            the data plane: VXLAN overlays, virtual IPs, published ports, DNS
    logs/               reads, rotates and archives logs; log drivers
    host/               paths, disks, directory trees, mounts, processes
"""
