"""BuildKit's protocol: how `docker buildx build` and `docker compose build` have this host build images.

The client opens two connections. On the first (`POST /grpc`) it calls us: `service` handles that. On the second (`POST
/session`) we call the client, which has the files, credentials and secrets (`sessions`, `directories`). One build goes
like this:

1. `Control.Solve` names the build and the tags of its image. It returns when the build has finished.
2. `Control.Status` shows the steps and their output (`docker.buildkit.progress`).
3. `LLBBridge.Solve` has the options and builds (`docker.buildkit.frontend`, `solving`). The client repeats the result in
   `LLBBridge.Return`.

The work is done by the same build as for `POST /build`: `Images.Build` of `swarmd`.
"""

ID_HEADER = "x-docker-expose-session-uuid"  # names a session
