"""The logs of containers.

* On disk: `files` (the layout), `rotation`, `compressed`, and `reading`.
* Log drivers: `shipping` follows the local log, and sends it with `syslog`, `journald` or `fluentd`.

Of the agent, it imports only `agent.host`.
"""
