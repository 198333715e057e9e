"""Changes of nodes, and the calls that a manager passes to agents: `Inside`, `System`, `Containers` and `BuildHost`.

Of `api`, it imports only `lookup`.
"""
