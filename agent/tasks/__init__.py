"""The tasks that the managers assign to this node.

Begin with `machine` and `worker`.

* `machine` decides, from the events and with the commands of `events`. It is pure.
* `worker` carries out the commands for one task, and `supervisor` keeps one worker for each assigned task.
* `failures` gives the errors of a worker's jobs their causes.
* `restarts` starts a crashed task again while no leader is reachable.
* `readiness` waits until a task can take requests; `ports` decides which ports it must open, and `route_checks` (with `h2c`)
  compares its responses with the old task's.
* `closed_ports` finds running tasks that do not listen on their ports.
* `launch`: what a task adds to the engine's start sequence, with `files` (secrets) and `sidecars`.
* `pods`: a task and its sidecars as one unit: their readiness, and how long their shared volumes last.
* `records`: what a restarted agent must know. `host`: the dependencies.

It starts and stops containers only through `agent.containers`, and does not import `agent.standalone`.
"""
