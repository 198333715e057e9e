"""The node's session with a manager (`client`), and the assignments that it receives (`assigned`, `mirror`).

Begin with `client`. Of the agent, it imports only `agent.network.interface`, `agent.network.view` and `agent.proxy.snapshot`.
"""
