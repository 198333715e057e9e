"""All that the managers know and decide about volumes: where their data is, and which tasks may use it. Pure.

Begin with `contents`, which lists what the nodes report. `homes` says which node's contents are in use, and `slots` which node
has the data of a task. `admission` is the last check before a task gets a node. `departures` says what a drain moves."""
