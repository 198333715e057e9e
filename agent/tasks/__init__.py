"""The tasks that the managers assign to this node.

Begin with `machine`, which has the lifecycle of one task. Then read `worker`, which runs it.

* `machine` decides, from the events and with the commands of `events`. It is pure.
* `worker` carries out the commands for one task, and `supervisor` keeps one worker for each assigned task.
* `failures` turns the errors of a worker's jobs into events.
* `restarts` starts a crashed task again while no leader is reachable.
* `readiness` waits until a task can take requests; `ports` decides which ports it must open, and `route_checks`
  compares its responses with the old task's.
* `closed_ports` finds running tasks that do not listen on their ports.
* `launch`: what a task adds to the engine's start sequence, with `files` (secrets) and `sidecars`.
* `pods`: a task and its sidecars as one unit: their readiness, and how long their shared volumes last.
* `pre_start` runs a task's steps before its start.
* `stop_sequence` stops a task; `pre_stop` runs its hook and drains its connections before the stop signal.
* `one_off` holds back the start of a one-off task until its client has attached.
* `data_reports` puts what `writes`, `snapshots`, `data` and `anonymous` find out into a task's status.
* `data` finds out what the new version of a database does to its data.
* `anonymous` keeps what a task writes to anonymous volumes, and `inheritance` gives them to the next task of its slot.
* `team_limits` applies the teams' size limits to volumes, and reports which limits their services have reached.
* `views`: how a task appears to the node's clients and in the archive of logs.
* `records`: what a restarted agent must know. `host`: the dependencies.

It starts and stops containers only through `agent.containers`, and does not import `agent.standalone`.
"""
