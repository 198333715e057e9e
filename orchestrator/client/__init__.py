"""The gRPC client library that `swarmctl` and Docker's API share. It is internal (docs/reference/scripts.md).

    target, contexts, labs         which endpoints a command talks to
    ssh, tunnels                   logins, and the shared connections that forward the sockets of a host
    failover                       the retry policy: which errors are retried, where, and for how long (pure)
    caller, session                runs that policy on blocking gRPC, for the CLI
    calls, objects                 lists with pages; reading and changing nodes and services
    files, users, teams, stacks/   the steps that commands and the console share
    image_users                    which tasks of the swarm run an image
    aio                            runs it on grpc.aio, for Docker's API
    exec_session, detach_keys      the client's state of an exec or attach session, which survives reconnects (pure)
    aio_exec                       runs an exec session on asyncio; `cli.interactive` runs it on a terminal
    builds/                        the client's side of an image build
    reminders                      repeats a progress message during a long step

It prints nothing and imports only `swarm` and `stacks`.
Only the `aio` modules may load asyncio, which would slow down the CLI's start.
"""
