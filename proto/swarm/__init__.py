"""The code that `agent` and `orchestrator` share. It imports neither. Begin with `v1/types.proto`, which has the objects.

v1/ buildkit/       .proto files: ours, and those that Docker's clients use for builds
rules/              the rules of the protocol, which managers and agents must apply alike
specs/              the settings of services, for the CLI, Compose files and the API
builds/ images/     .dockerignore, URLs and limits of builds; manifests, digests and archives of images
identity/           certificates, tokens, and who may do what
audit/              makes the records of the audit log
enrolment/          a node's side of joining and of certificate renewal
rpc/                gRPC channels and servers, limits, streams
http/               one HTTP server and one HTTP client
monitoring/         the table of all metrics, and their text format
host/               subprocesses, durable files, logging, memory, cgroups, tar archives, restic
concurrency/        asyncio: cancellation, retries, task groups, supervised loops
network/            addresses, subnets, listening sockets, the mesh
text/               text from users and for users: patterns, signal names, escaping, advice
basics/             errors, ids, clocks, well-known names
"""
