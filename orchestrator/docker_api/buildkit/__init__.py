"""BuildKit's protocol: how `docker buildx build` and `docker compose build` have this host build images.

The client opens two connections. On the first (`POST /grpc`) it calls us: `service` answers. On the second (`POST /session`)
we call the client, which has the files, logins and secrets (`sessions`, `directories`). One build goes like this:

1. `Control.Solve` names the build and the tags of its image. It returns when the build has ended.
2. `Control.Status` shows the steps and their output (`progress`).
3. `LLBBridge.Solve` has the options and builds (`frontend`, `solving`). The client repeats its answer in `LLBBridge.Return`.

The work is done by the same build as for `POST /build`: `Images.Build` of `swarmd`.
"""

ID_HEADER = "x-docker-expose-session-uuid"  # names a session
