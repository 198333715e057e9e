"""The resolver process (`server`), the agent's `client` for it, and the DNS files of containers.

Begin with `server`. Of the other directories it may import only `kernel`.
"""
