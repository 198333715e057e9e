"""A node follows its host to a new address. `choice` decides, and `watch` keeps the node's record up to date.

The managers need nothing but a new session: the node's certificate proves who calls from the new address.
"""
