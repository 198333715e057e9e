"""The scheduler's rules for tasks with volumes: where their data is, and whether they may use it. Pure.

Begin with `primaries`, which finds the node with a task's data. `admission` is the last check before a task gets a node."""
