"""Docker's Engine API, so that Docker's own clients work here.

There are two of them, which share most code. A node's own API (`python -m orchestrator.docker_api`) has the containers,
images, volumes and networks of that node; on a manager also the swarm's objects. `swarmctl docker-api` serves the swarm's
objects from anywhere, and shows the tasks of all nodes as containers.

This package handles HTTP and makes the gRPC calls; `orchestrator.docker` translates the documents. It imports only that,
`orchestrator.client` and `swarm`. Its only state is the commands of `docker exec` and the sessions of builds.
A call costs more than the rest of a simple request, so such a request makes one. The node's role and its default registry
need none (`swarm.host.summary`).
`node/` has the endpoints of one node, `swarm/` those of the swarm's objects, and `buildkit/` BuildKit's protocol.

**To add an endpoint**, write a handler in the module of its objects:

    routes = Routes()

    @routes.add("POST", "/containers/{name}/stop", status=204)
    async def stop(call: Call) -> None:
        request = containers.StopContainerRequest(reference=call.name, signal=call.query.get("signal", ""))
        if "t" in call.query:
            request.timeout.seconds = call.number("t")
        await call.node.containers.Stop(request, timeout=STOP_TIMEOUT)

* What a handler returns becomes JSON. A handler can also return a `Document`: `document_of` sets another status,
  `streamed` sends parts as they come, `raw_stream` hands over the connection.
* `call` has the query (`flag`, `number`, `time`, `filters`), the body (`await call.json()`, or for uploads
  `call.request.body`), and the client's API version (`call.api < (1, 44)`).
* `call.node` and `call.managers` have the gRPC services (`remote`). Their errors are SwarmErrors, which get Docker's status:
  a handler needs no `try` for them. `HttpError("304 Not Modified", "")` is for everything else.
* `apis` has the list of modules with routes.
"""
