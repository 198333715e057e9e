"""BuildKit's protocol: how `docker buildx build` and `docker compose build` have this host build images.

The client opens two connections. On the first (`POST /grpc`) it calls us: `service` handles that. On the second (`POST
/session`) we call the client, which has the files, credentials, secrets and SSH agents (`sessions`,
`directories`), and takes the files of the result (`exports`). One build goes like this:

1. `Control.Solve` names the build and the tags of its image. It returns when the build has finished.
2. `Control.Status` shows the steps and their output (`docker.buildkit.progress`).
3. `LLBBridge.Solve` has the options and builds (`docker.buildkit.frontend`, `solving`). The client repeats the result in
   `LLBBridge.Return`.

`swarmd` reads the Dockerfile and builds. It asks for what it needs in `Images.Solve` (`conversation`), as for `POST /build`.

Without this protocol, the clients would start BuildKit in a privileged container, and the image would not reach the host's
store.
"""

ID_HEADER = "x-docker-expose-session-uuid"  # names a session
KEY_HEADER = "x-docker-expose-session-sharedkey"  # the same in all sessions about one directory of one client
