"""The differences that remain, by the first cells of their rows in the manual. The patterns match lines of `differences`."""

import re

KNOWN = {
    # Status codes
    "a wrong request that Docker refuses with 500": r"status: Docker 500, ours 4\d\d",
    "a container without an image, with a volume at `/`, or in the network of a missing container": (
        r"('Image': ''|'/': \{\}|'NetworkMode': 'container:none').* Docker 201, ours 400"
    ),
    "a `Hostname` in another container's network; more CPUs than the host has; a reservation above the memory limit": (
        r"('Hostname': 'own'|'MemoryReservation'|'NanoCpus': 4096).* Docker 400, ours 201"
    ),
    "an entry of `ExtraHosts` with `=`, or with brackets around its address": r"extra host .* Docker 400, ours 201",
    "a malformed platform": r"platform=a/b/c/d → status: Docker 400, ours 404",
    "a start with a missing network or subpath": r"/start( none)? → status: Docker 404, ours 400",
    "an update that conflicts with another limit": r"update \{'Memory': \d+\} → status: Docker 409, ours 400",
    "an update with `CpuQuota` after `NanoCpus`, or the reverse": r"the other form → status: Docker 409, ours 200",
    "`NanoCpus` beside `CpuQuota`; DNS servers, extra hosts or `PublishAllPorts` in another container's network": (
        r"('NanoCpus': \d+, 'CpuQuota'|'container:taken', '(Dns|ExtraHosts|PublishAllPorts)').* Docker 400, ours 201"
    ),
    "JSON with another `Content-Type`": r"create (text/plain|application/x-www-form-urlencoded) → .* ours 201",
    "the logs of a container with the log driver `none`": r"silent/logs.* Docker 501, ours 200",
    "events with `since` after `until`": r"since=2 until=1 → status: Docker 400, ours 200",
    "a malformed `tail` or `name` filter; an unknown filter of events": (
        r"(tail=nonsense|'name': \['\('\]|GET /events filters).* Docker 200, ours 400"
    ),
    "the filter `exited` without `all`": r"GET /containers/json filters=\{'exited'.* Docker None",
    "a second start of an `exec`": r"start again → status: Docker 200, ours 409",
    "an `exec` whose container has stopped or is gone": r"after the (stop|removal) → status: Docker 404, ours 200",
    "a second network with the driver `host`": r"'Driver': 'host'\} → status: Docker 403, ours 404",
    "an overlay outside a swarm": r"'Driver': 'overlay'\} → status: Docker 403, ours 503",
    "`connect` to the network `host`": r"/networks/host/connect .* Docker 400, ours 403",
    # Files
    "an empty volume or subpath whose owner or mode was changed": (
        r"^owned → : Docker .\. drwxr-x--- 7:8.* ours .\. drwxr-xr-x 5:5.*text"
    ),
    "a mount with a subpath creates its volume": r"^new-volume → ",
    # Fields
    "`Driver`, `GraphDriver`": r"body\.(Driver: Docker 'overlay2'|GraphDriver\.)",
    "`MaskedPaths`": r"MaskedPaths: Docker \[.*, ours \[.*/proc/interrupts",
    "`HostsPath`, `HostnamePath`, `ResolvConfPath`, `LogPath`": r"created → body\.\w+Path: Docker None",
    "`SandboxID`, `SandboxKey`": r"exited → body\.NetworkSettings\.Sandbox",
    "links": r"Networks\.bridge\.Links: Docker None|Docker \['/app', '/app/store', '/db'\], ours \['/app', '/db'\]",
    "the output of a health check that times out": r"Probe\.Output: .* ours 'the check did not finish .*: so far",
    "`Pid` of an `exec`": r"GET /exec/.* body\.Pid: ",
    "an `exec` whose program is missing": r"unknown, ended → body\.ExitCode|unknown: container exec_die → only ours",
    "`DockerVersion`, `LastTagTime`": r"body\.(DockerVersion|Metadata\.LastTagTime): ",
    "`ContainerConfig`, `ArgsEscaped`, `EnableIPv4`": r"(ContainerConfig\.\S+|ArgsEscaped|EnableIPv4): Docker None",
    "`Hostname` and `Image` in the `Config` of a committed image": r"images/made/json → body\.Config\.(Hostname|Image): ",
    "`RepoDigests` in the list of images": r"GET /images/json .*\.RepoDigests: Docker None",
    "the space that `volume prune` reclaims": r"(volumes/prune .*SpaceReclaimed|volume prune .*reclaimed): ",
    # Events
    "events of images": r": image \w+( \(\d\))? → Actor\.Attributes\.(a: Docker 'b', ours None|name: Docker 'ID')",
    "a `disconnect` that fails": r"a network: network disconnect \(2\) → only Docker",
}


def is_known(difference: str) -> bool:
    return any(re.search(pattern, difference) for pattern in KNOWN.values())
