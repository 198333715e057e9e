"""The tasks that the managers assign to this node.

Begin with `machine`, which has the lifecycle of one task. Then read `worker`, which runs it.

* `machine` is a pure state machine that turns events into commands. `events` defines both.
* `worker` carries out the commands for one task, and `supervisor` keeps one worker for each assigned task.
* `failures` turns the errors of a worker's jobs into events.
* `restarts` starts a crashed task again while no leader is reachable.
* `checks` runs a task's health check, and starts `readiness`.
* `readiness` waits until a task can take requests; `ports` decides which ports it must open, and `route_checks`
  compares its responses with the old task's.
* `closed_ports` finds running tasks that do not listen on their ports.
* `launch` adds a task's own steps to the start of a container. It uses `files` (secrets) and `sidecars`.
* `pods`: a task and its sidecars as one unit: their readiness, and how long their shared volumes last.
* `pre_start` runs a task's `pre_start` steps before its container starts.
* `stop_sequence` stops a task; `pre_stop` runs its hook and drains its connections before the stop signal.
* `one_off` holds back the start of a one-off task until its client has attached.
* `project_files` finds data that a task writes where its Compose file wanted the project directory.
* `data_reports` puts the results of `writes`, `snapshots`, `data` and `anonymous` into a task's status.
* `writes` finds the mounts that a task writes to. `snapshots` takes volume snapshots before a new version starts.
* `data` finds out whether the new version of a database has changed its files, and may restore its volume snapshots.
* `anonymous` keeps the anonymous volumes to which a task has written. `inheritance` gives them to the slot's next task.
* `team_limits` applies the teams' size limits to volumes, and reports which limits their services have reached.
* `views`: how a task appears to the node's clients and in the archive of logs.
* `records` stores each task's state for a restarted agent. `host`: the parts of the node that a worker uses.

The *mirror* is the node's copy of what the managers have assigned to it.

This package starts and stops containers only through `agent.containers`, and does not import `agent.standalone`.
"""
