"""The code that `agent` and `orchestrator` share. It imports neither. Begin with `v1/types.proto`, which has the objects.

    v1/ buildkit/       .proto files: ours, and those that Docker's clients use for builds
    specs/              the settings of services, for the CLI, Compose files and the API
    builds/ images/     .dockerignore, URLs and limits of builds; manifests, digests and archives of images
    identity/           certificates, tokens, and who may do what
    audit/              makes the records of the audit log
    enrolment/          a node's side of joining and of certificate renewal
    rpc/                gRPC channels and servers, limits, retries, streams
    http/               one HTTP server and one HTTP client
    monitoring/         the table of all metrics, and their text format
    host/               subprocesses, durable files, logging, memory, cgroups, tar archives, restic

The modules beside them hold errors, ids, clocks, cancellation, well-known names, and the rules that both sides of a protocol
must follow.
"""
