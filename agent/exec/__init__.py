"""Commands, copies and port forwarding inside containers: `exec`, `attach`, `debug`, `cp`, `port-forward`.

`sessions` starts a `holder` process for each client, which survives the agent. The holder runs a command, `copier`, `port` or
`attachment`, or connects to the container's own streams (`attached`).

It may import `agent.runtime`, `agent.logs` and `agent.host`.
"""
