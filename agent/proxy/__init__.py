"""The HTTPS proxy of a node: HAProxy, which the agent configures and keeps running.

* Pure: `snapshot` (what the managers assigned), `sites` (checks it, and chooses tasks and certificates),
  `configuration` (HAProxy's files) and `commands` (the difference of two configurations, for the runtime API).
* With I/O: `directory` (the files), `process` (one HAProxy process) and `proxy`, which the agent calls.
* `traffic` counts and logs requests.

Of the agent, it imports only `agent.network.kernel`, `agent.logs` and `agent.host`.
"""
