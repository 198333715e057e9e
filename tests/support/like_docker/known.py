"""The differences that remain, by the first cells of their rows in the manual.

The patterns match lines of `shapes.differences`. Each must match at least one.
"""

import re

from tests.support.like_docker.engine import known as of_engines

_TASK_CONTAINER = r"^(/containers/(CONTAINER/json|json\S+ /\S+\.ID25)|/system/df|ps .*\.ID25) .*"
KNOWN = {
    "a service without networks": (
        r"^(/networks|network ls .*) default → ",
        r"Endpoint\.(Spec\.Mode|VirtualIPs): Docker missing|→ NetworksAttachments: Docker missing",
        r"Networks\.(bridge: Docker object, ours missing|default: Docker missing)|Networks: Docker 'bridge', ours 'default'",
        r"^/networks/bridge → Containers\.HEX64\.Name: .* ours nothing else",
        r"local network (connect → .* ours 'default'|disconnect → .* ours '(default|overlay|ID25)')",
    ),
    "`Image` of a service or task": (r"Image(:\.\[\])?: Docker 'box:1', ours 'box:1@sha256:HEX64'",),
    "`File.Name` of a secret or config": (r"File\.Name: Docker '\w+', ours '/",),
    "`PreviousSpec`": (
        r"^/services(\?\S+)? .*→ PreviousSpec: Docker object",
        r"^/services/.* PreviousSpec: Docker missing",
    ),
    "`RestartPolicy`, `UpdateConfig`, `RollbackConfig`": (
        r"^/services/.*Spec\.(UpdateConfig|RollbackConfig|TaskTemplate\.RestartPolicy): Docker missing",
    ),
    "`Spec.Data` in the list of configs": (r"^/configs \w+ → Spec\.Data: .* ours missing",),
    "`Message`, `Err`": (r"(Status\.(Message|Err)|→ Error|→ Message:\.\[\]): Docker '.*, ours '",),
    "`Slot` and `JobIteration` of jobs": (
        r"JobIteration\.Index: Docker missing",
        r"(?<!-)job\.(2|ID25)(\.ID\d+)?( \w+)? → : |Docker .*'/?job\.(ID25|0)\..*, ours '/?job\.2\.",
    ),
    "a task whose command is missing": (
        r"unstartable\S* \w+ → : ",
        r"Docker '(unstartable|missing)', ours nothing else|^system df .* Containers → TotalCount",
    ),
    "a global service on a drained node": (r"everywhere\S* [Ss]hutdown → : Docker object, ours missing",),
    "the container of a task": (
        rf"{_TASK_CONTAINER}HostConfig\.(NetworkMode: .* ours 'ID25'|Init|Isolation)",
        r"^/containers/CONTAINER/json → (\w+Path|State\.Health\.Log|Config\.StopTimeout|ExecIDs|\S+\.SandboxID):",
        r"\.ID25 exited → (ImageID|Labels(\.made)?): ",
    ),
    "the networks of a container": (
        r"Networks\.\w+\.(Aliases|DNSNames): ",
        r"Networks\.\w+\.Gateway: Docker empty",
        r"attached.* NetworkSettings\.Networks\.back\.IPAMConfig: ",
    ),
    "a port without an address": (r"(IP|HostIp|Ports|80/tcp\.\[\]): Docker '.*(::|\*:8081.*\*:8081)",),
    "`docker_gwbridge`, `Peers`, `Services`, and endpoints such as `lb-NETWORK`": (
        r"docker_gwbridge → : ",
        r"^/networks.* → (Peers|Services|Containers\.(lb-\w+|ingress-sbox)): Docker \w+, ours missing",
    ),
    "`Options` and `IPAM` of networks": (
        r"^/networks.*bridge → Options\.com_docker_network_\w+: .* ours missing",
        r"^/networks.local → IPAM\.Options: ",
        r"Network\.Spec\.IPAMOptions\.\S+: Docker missing",
    ),
    "the answers of a worker": (
        r"^/networks on the worker ingress → (Created|Options\.\w+_vxlanid_list): ",
        r"^/info on the worker → Swarm\.RemoteManagers\.\[\]\.NodeID: ",
    ),
    "`Name` and `Raft` of the swarm": (r"^/(swarm → |info → Swarm\.Cluster\.)Spec\.(Name|Raft\.\w+): ",),
    "versions": (
        r"^/version → (Components\.|Platform\.Name|Version|GitCommit|GoVersion|BuildTime)",
        r"(EngineVersion|ServerVersion|Engine\.\[\]): Docker '",
    ),
    "the rest of `docker info`, and the plugins of nodes": (
        r"^/info.* → (ID|\w+Commit|InitBinary|NFd|NGoroutines|NEventsListener|CDISpecDirs|Runtimes\.\S+|RegistryConfig\.\S+): ",
        r"^/info.* → (Driver|DriverStatus|KernelMemoryTCP|OomKillDisable): ",
        r"(Plugins\.\S+|Log:\.\[\]|Network:\.\[\]): Docker '.*(awslogs|ipvlan)",
    ),
    "`stats`": (
        r"/stats\S* → (blkio_stats\.|networks\.eth|pids_stats\.limit|memory_stats\.(max_usage|stats\.))",
        r"/stats\S* → (pre)?cpu_stats\.(throttling_data\.|cpu_usage\.(percpu_usage|usage_in_\w+))",
    ),
    "`Comment` and `Containers` of images, and the size of volumes": (
        r"^/images/\S+ → Comment: ",
        r"^image ls .* → Containers: Docker 'N/A'",
        r"Volumes\.\[\]\.UsageData\.Size: Docker empty|Local Volumes → Reclaimable: ",
    ),
    "events of containers, networks and volumes": (
        r"local container (exec_\w+|stop) → : Docker object",
        r"local container \w+ → Actor\.Attributes\.made: ",
        r"local network create → .* ours nothing else",
        r"local volume mount → Actor\.Attributes\.propagation: ",
    ),
    "events of the swarm": (
        r" swarm (task|image) \w+ → : Docker missing",
        r" swarm (service|network) update → (Actor\.Attributes\.name: .* ours nothing else|: Docker object)",
    ),
}
# The comparison of single engines has rows for these.
_OF_ENGINES = {
    "`Driver`, `GraphDriver`": r"→ (Driver: Docker 'overlay2'|GraphDriver\.)",
    "`MaskedPaths`": r"MaskedPaths\.\[\]: Docker nothing else, ours '/proc/interrupts'$",
    "`HostsPath`, `HostnamePath`, `ResolvConfPath`, `LogPath`": r"created/json → \w+Path: Docker empty",
    "`SandboxID`, `SandboxKey`": r"exited/json → NetworkSettings\.Sandbox",
    "`DockerVersion`, `LastTagTime`": r"→ (DockerVersion|Metadata\.LastTagTime): ",
    "`ContainerConfig`, `ArgsEscaped`, `EnableIPv4`": r"(ContainerConfig|ArgsEscaped|EnableIPv4): Docker missing",
    "`RepoDigests` in the list of images": r"^/(images/json|system/df) → \S*RepoDigests: Docker empty",
    "events of images": r"local image \w+ → Actor\.Attributes\.(name|made): ",
}
assert _OF_ENGINES.keys() <= of_engines.KNOWN.keys()
PATTERNS = (*(pattern for patterns in KNOWN.values() for pattern in patterns), *_OF_ENGINES.values())


def is_known(difference: str) -> bool:
    return any(re.search(pattern, difference) for pattern in PATTERNS)
