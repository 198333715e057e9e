"""The logs of containers.

* On disk: `files` (the layout), `rotation`, `compressed`, `reading`, and `last_line`.
* After a task is removed: `archive` keeps its log, within the limits of `retention`.
* Log drivers: `shipping` follows the local log, and sends it with `syslog`, `journald` or `fluentd`.

Of the agent, it imports only `agent.host`.
"""
