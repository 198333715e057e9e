"""The node's session with a manager (`client`), and the assignments that it receives (`assigned`, `mirror`).

Begin with `client`. Of the agent, it imports only `agent.proxy.snapshot`, and `interface`, `view` and `incremental` of
`agent.network`.
"""
