"""Starts short Python processes by forking a server that has imported their modules, which saves most of their time.

The `client` starts its own `server` when it first needs one, and the server exits when it is idle or the client has gone.
Only those two have the socket between them, so a new program never meets an old server. For each process:

1. The client sends the server the names of the modules, and one end of a new connection.
2. The server imports those modules unless it has them, and forks.
3. The `child` reports its pid on the connection. Only then does it get its arguments, environment and descriptors there.
   So the server never holds any of these, and a start that fails before that can be repeated.
4. The server reports the child's exit code on the connection.

A child does not depend on the server, and outlives it. All children of one server share its hash seed and address layout.

`multiprocessing.forkserver` cannot do this: it stays as long as its client or any child does, keeps a second process beside it,
and its client blocks while the server starts.
"""
