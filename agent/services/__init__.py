"""The gRPC services of the agent, one in each module. They decode a request, call the package that does the work, and
encode the response. `archives` receives uploads for them.

They may import every package of the agent. Only `agent.daemon` imports them.
"""
