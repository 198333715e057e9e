"""The fields in the requests of Docker's API, each with a value that is not its default.

The keys are paths; a number is a position in a list. A plain value must be applied. The classes mark the exceptions.
"""

from dataclasses import dataclass
from typing import Any, NamedTuple

Fields = dict[str, Any]


@dataclass(frozen=True)
class Warned:
    value: Any


@dataclass(frozen=True)
class Refused:
    value: Any


@dataclass(frozen=True)
class Needless:
    """The field asks nothing of the daemon."""

    value: Any
    why: str


class Body(NamedTuple):
    path: str
    base: Fields  # a valid request, to which one field at a time is added
    fields: Fields


def below(prefix: str, fields: Fields) -> Fields:
    return {f"{prefix}.{path}": value for path, value in fields.items()}


def each(names: str, value: Any) -> Fields:
    return dict.fromkeys(names.split(), value)


SPAN, SIZE, PAIRS, WORDS = 7 * 10**9, 128 << 20, {"a": "b"}, ["word"]
CLIENT, ALWAYS, READ_BACK = "the client acts on it", "it holds anyway", "clients return what they have read"
AS_DOCKER = "Docker gives it no meaning on Linux"
OPTION = "com.docker.network.bridge."

# fmt: off
HEALTH = {"Test": ["CMD", "true"], "Retries": 2, **each("Interval Timeout StartPeriod StartInterval", SPAN)}
ULIMIT = {"Name": "core", "Soft": 1, "Hard": 5}
ULIMITS = below("Ulimits.0", {"Name": "nofile", "Soft": 2, "Hard": 6})
SOME_MOUNTS = [
    {"Type": "bind", "Source": "/a", "Target": "/a"}, {"Type": "volume", "Target": "/b"}, {"Type": "tmpfs", "Target": "/c"},
]
MOUNTS = below("Mounts", {
    "0.Source": "/x", "0.Target": "/x", "1.Type": "tmpfs", "0.ReadOnly": True, "0.Consistency": Needless("cached", AS_DOCKER),
    **below("0.BindOptions", {
        "Propagation": "rslave", "CreateMountpoint": True, "ReadOnlyForceRecursive": Needless(True, ALWAYS),
        **each("NonRecursive ReadOnlyNonRecursive", Refused(True)),
    }),
    **below("1.VolumeOptions", {
        "NoCopy": True, "Labels": PAIRS, "Subpath": "part", "DriverConfig.Name": "local",
        "DriverConfig.Options": {"type": "tmpfs", "device": "tmpfs"},
    }),
    **below("2.TmpfsOptions", {"SizeBytes": SIZE, "Mode": 0o700, "Options": [["exec"]]}),
    "2.TmpfsOptions": Warned({}),  # `docker` sends this for tmpfs-mode=0
})
ENDPOINT = {
    **below("IPAMConfig", {"IPv4Address": "10.1.0.9", "IPv6Address": "fd00::9", "LinkLocalIPs": ["169.254.0.9"]}),
    **each("Links Aliases", WORDS), "MacAddress": "02:00:00:00:00:09", "GwPriority": 3,
    "DriverOpts": {"com.docker.network.endpoint.sysctls": "net.ipv4.conf.IFNAME.log_martians=1"},
    **each("NetworkID EndpointID Gateway IPAddress IPv6Gateway GlobalIPv6Address", Needless("x", READ_BACK)),
    **each("IPPrefixLen GlobalIPv6PrefixLen", Needless(8, READ_BACK)), "DNSNames": Needless(WORDS, READ_BACK),
}
LIMITS = {
    **each("Memory MemorySwap MemoryReservation", SIZE), **each("CpuPeriod CpuQuota", 50_000), "NanoCpus": 10**9,
    **each("CpuShares MemorySwappiness PidsLimit", 50), **each("CpusetCpus CpusetMems", "0"), "OomKillDisable": True,
    "RestartPolicy.Name": "always", "RestartPolicy": {"Name": "on-failure", "MaximumRetryCount": 2},
    **each("BlkioWeight CpuRealtimePeriod CpuRealtimeRuntime KernelMemory KernelMemoryTCP", Warned(100)),
    **each("CpuCount CpuPercent IOMaximumIOps IOMaximumBandwidth", Warned(2)), "CgroupParent": Warned("parent"),
    **each("BlkioDeviceReadBps BlkioDeviceWriteBps BlkioDeviceReadIOps BlkioDeviceWriteIOps", Warned([{"Rate": 1}])),
    "BlkioWeightDevice": Warned([{"Weight": 100}]),
}
FIXED_LIMITS = {
    "Devices": [{"PathOnHost": "/dev/zero"}], "DeviceCgroupRules": ["c 42:* rmw"], "DeviceRequests": [{"Count": 3}],
    "Init": True, "Ulimits": [{"Name": "nofile", "Soft": 9, "Hard": 9}],
}
HOST_CONFIG = {
    **LIMITS, **FIXED_LIMITS, **MOUNTS, **ULIMITS,
    **below("Devices.0", {"PathOnHost": "/dev/full", "PathInContainer": "/dev/x", "CgroupPermissions": "r"}),
    **below("DeviceRequests.0", {
        "Driver": Refused("other"), "Count": 2, "DeviceIDs": ["7"], "Capabilities": [["compute"]], "Options": Refused(PAIRS),
    }),
    **each("AutoRemove Privileged PublishAllPorts ReadonlyRootfs", True), **each("CapAdd CapDrop", ["NET_ADMIN"]),
    **each("DnsOptions DnsSearch GroupAdd Links VolumesFrom", WORDS), **each("NetworkMode IpcMode PidMode UTSMode", "host"),
    **each("MaskedPaths ReadonlyPaths", ["/x"]), **each("Cgroup UsernsMode Runtime Isolation", Refused("other")),
    "Binds": ["/x:/x"], "LogConfig.Type": "none", "LogConfig.Config": {"max-size": "1m"}, "VolumeDriver": "local",
    "PortBindings": {"80/tcp": [{"HostPort": "80"}]}, "CgroupnsMode": "private", "Dns": ["192.0.2.1"], "ShmSize": SIZE,
    "ExtraHosts": ["a:192.0.2.1"], "OomScoreAdj": 5, "SecurityOpt": ["seccomp=unconfined"], "Tmpfs": {"/x": ""},
    "Sysctls": {"net.core.somaxconn": "9"}, "StorageOpt.size": Warned("1m"), "Annotations": Warned(PAIRS),
    "ContainerIDFile": Needless("/id", CLIENT), "ConsoleSize": [9, 9],
}
CONTAINER = {
    **each("Hostname Domainname User Image", "word"), **each("Tty OpenStdin StdinOnce NetworkDisabled", True),
    **each("Cmd Entrypoint", WORDS), **each("OnBuild Shell", Warned(WORDS)), **below("Healthcheck", HEALTH),
    **each("AttachStdin AttachStdout AttachStderr", Needless(True, CLIENT)), "ArgsEscaped": Needless(True, AS_DOCKER),
    "ExposedPorts": {"80/tcp": {}}, "Env": ["A=1"], "Volumes": {"/x": {}}, "WorkingDir": "/x", "Labels": PAIRS,
    "MacAddress": "02:00:00:00:00:09", "StopSignal": "INT", "StopTimeout": 0,
    **below("HostConfig", HOST_CONFIG), **below("NetworkingConfig.EndpointsConfig.bridge", ENDPOINT),
}
NETWORK = {
    "Name": "word", "Labels": PAIRS, **each("Internal Attachable", True), "CheckDuplicate": Needless(True, ALWAYS),
    "EnableIPv4": Refused(False), "ConfigOnly": Warned(True), "ConfigFrom.Network": Refused("other"),
    "IPAM.Options": Warned(PAIRS), "Options.mtu": "1300", "Options.other": Warned("x"),
    **below("IPAM.Config.0", {
        "Subnet": "10.2.0.0/16", "IPRange": "10.1.1.0/24", "Gateway": "10.1.0.9", "AuxiliaryAddresses": {"a": "10.1.0.8"},
    }),
}
FILE = {"File.Name": "/x", "File.UID": "5", "File.GID": "5", "File.Mode": 0}
POLICY = {
    "Parallelism": 0, **each("Delay Monitor", SPAN), "FailureAction": "continue", "MaxFailureRatio": 0.5,
    "Order": "start-first",
}
TASK = {
    **below("ContainerSpec", {
        **each("Image Hostname Dir User StopSignal", "word"), **each("TTY ReadOnly Init Privileges.NoNewPrivileges", True),
        **each("Command Args Env Groups Hosts CapabilityAdd CapabilityDrop", WORDS), **each("Labels Sysctls", PAIRS),
        **below("DNSConfig", each("Nameservers Search Options", WORDS)), **below("Healthcheck", HEALTH), **MOUNTS, **ULIMITS,
        **below("Secrets.0", {**FILE, **each("SecretID SecretName", "word")}),
        **below("Configs.0", {**FILE, **each("ConfigID ConfigName", "word"), "Runtime": Needless({}, AS_DOCKER)}),
        **below("Privileges.CredentialSpec", each("Config File Registry", Refused("x"))),
        **below("Privileges.SELinuxContext", {**each("User Role Type Level", Refused("x")), "Disable": Needless(True, ALWAYS)}),
        **below("Privileges", each("Seccomp.Mode Seccomp.Profile AppArmor.Mode", Refused("x"))),
        "StopGracePeriod": SPAN, "OpenStdin": Warned(True), "Isolation": Refused("hyperv"), "OomScoreAdj": Refused(5),
    }),
    **below("Resources.Limits", each("NanoCPUs MemoryBytes Pids", SIZE)),
    **below("Resources.Reservations", each("NanoCPUs MemoryBytes", SIZE)),
    "Resources.Reservations.GenericResources": [{"DiscreteResourceSpec": {"Kind": "gpu", "Value": 1}}],
    **below("RestartPolicy", {"Condition": "none", "MaxAttempts": 2, **each("Delay Window", SPAN)}),
    **below("Placement", {
        "Constraints": WORDS, "Preferences": [{"Spread": {"SpreadDescriptor": "node.labels.a"}}], "MaxReplicas": 2,
        "Platforms": [{"OS": "linux"}],
    }),
    **below("Networks.0", {"Target": "word", "Aliases": WORDS, "DriverOpts": Warned(PAIRS)}),
    "ForceUpdate": 2, "LogDriver.Name": "none", "LogDriver.Options": PAIRS,
    **each("Runtime PluginSpec.Name NetworkAttachmentSpec.ContainerID", Refused("plugin")),
}
SERVICE = {
    "Name": "word", "Labels": PAIRS, "Networks": [{"Target": "word"}], "EndpointSpec.Mode": "dnsrr",
    **below("TaskTemplate", TASK), **below("UpdateConfig", POLICY), **below("RollbackConfig", POLICY),
    **below("Mode", each("Replicated.Replicas ReplicatedJob.MaxConcurrent ReplicatedJob.TotalCompletions", 2)),
    **below("Mode", each("Global GlobalJob", {})),
    **below("EndpointSpec.Ports.0", {
        "Name": "word", "Protocol": "udp", **each("TargetPort PublishedPort", 9), "PublishMode": "host",
    }),
}
SWARM = {
    "Name": Warned("word"), "Labels": PAIRS, "Orchestration.TaskHistoryRetentionLimit": 2,
    "Orchestration": Warned({"TaskHistoryRetentionLimit": 0}),
    **below("Raft", each("SnapshotInterval LogEntriesForSlowFollowers", 900)),
    **below("Raft", each("KeepOldSnapshots ElectionTick HeartbeatTick", Warned(3))),
    **each("Dispatcher.HeartbeatPeriod CAConfig.NodeCertExpiry", SPAN), "EncryptionConfig.AutoLockManagers": True,
    "CAConfig.ForceRotate": 1, "CAConfig.ExternalCAs": Refused([{"Protocol": "cfssl"}]),
    "TaskDefaults.LogDriver.Name": Warned("none"), "TaskDefaults.LogDriver.Options": Warned(PAIRS),
}
MEMBER = {**each("ListenAddr AdvertiseAddr DataPathAddr", "192.0.2.1"), "Availability": "drain"}
CONTENT = {
    "Name": "word", "Labels": PAIRS, "Data": "eA==", "Driver.Name": Refused("vault"), "Templating.Name": "golang",
    **each("Driver.Options Templating.Options", Needless(PAIRS, "no driver that is accepted has options")),
}

A_CONTAINER = {"Image": "web", **below("HostConfig", {
    "Memory": SIZE // 2, "Mounts": SOME_MOUNTS, "Ulimits": [ULIMIT], "Devices": [{"PathOnHost": "/dev/null"}],
    "DeviceRequests": [{"Count": 1}],
})}
A_SERVICE = {
    "Name": "web", "EndpointSpec.Ports": [{"TargetPort": 80}], "TaskTemplate.Networks": [{"Target": "net"}],
    **below("TaskTemplate.ContainerSpec", {
        "Image": "web", "Mounts": SOME_MOUNTS, "Ulimits": [ULIMIT], "Secrets": [{"SecretName": "a"}],
        "Configs": [{"ConfigName": "a"}],
    }),
}
A_NETWORK = {"Name": "net", "IPAM.Config": [{"Subnet": "10.1.0.0/16"}]}
BODIES = {
    "container": Body("/containers/create", A_CONTAINER, CONTAINER),
    "container options": Body("/containers/create", {"Image": "web", "HostConfig.Tmpfs": {"/a": "", "/b": ""}}, below(
        "HostConfig", {"Tmpfs./a": "mode=0", "Tmpfs./b": "noatime", "SecurityOpt": Warned(["label=level:s0"])},
    )),
    "container on the host's network": Body("/containers/create", {"Image": "web", "HostConfig.NetworkMode": "host"}, {
        "MacAddress": Warned("02:00:00:00:00:09"), "NetworkingConfig.EndpointsConfig.host.Aliases": Warned(WORDS),
    }),
    "container update": Body("/containers/{name}/update", {}, LIMITS | {key: Warned(one) for key, one in FIXED_LIMITS.items()}),
    "exec": Body("/containers/{name}/exec", {"Cmd": ["sh"], "Tty": True}, {
        **each("AttachStdin Privileged", True), **each("Env Cmd", WORDS), **each("User WorkingDir", "word"), "Tty": False,
        "ConsoleSize": [9, 9], "DetachKeys": "ctrl-a", **each("AttachStdout AttachStderr", False),
    }),
    "bridge": Body("/networks/create", A_NETWORK, {
        **NETWORK, "Driver": "overlay", "Scope": "swarm", "EnableIPv6": True, "Ingress": Warned(True),
        "IPAM.Driver": Refused("dhcp"), "IPAM.Config": Warned([{"Subnet": "fd00::/64"}]),
        "Options": {f"{OPTION}enable_icc": "false"}, "Options.encrypted": Warned(""),
    }),
    "overlay": Body("/networks/create", {**A_NETWORK, "Driver": "overlay"}, {
        **NETWORK, "Scope": Warned("local"), "EnableIPv6": Refused(True), "Ingress": True, "IPAM.Driver": Warned("dhcp"),
        "Options.encrypted": "",
    }),
    "connect": Body("/networks/{name}/connect", {"Container": "a"}, {"Container": "b", **below("EndpointConfig", ENDPOINT)}),
    "disconnect": Body("/networks/{name}/disconnect", {"Container": "a"}, {"Container": "b", "Force": True}),
    "volume": Body("/volumes/create", {"Name": "data"}, {
        **each("Name Driver", "word"), **each("DriverOpts Labels", PAIRS), "ClusterVolumeSpec.Group": Refused("x"),
    }),
    "service": Body("/services/create", A_SERVICE, SERVICE),
    "service update": Body("/services/{name}/update", A_SERVICE, SERVICE),
    "node": Body("/nodes/{name}/update", {}, {"Name": "word", "Labels": PAIRS, "Role": "manager", "Availability": "drain"}),
    "init": Body("/swarm/init", {}, {
        **MEMBER, "DataPathPort": 4790, "DefaultAddrPool": ["10.9.0.0/16"], "SubnetSize": 25, "AutoLockManagers": True,
        "ForceNewCluster": True, **below("Spec", SWARM),
        **below("Spec.CAConfig", each("SigningCACert SigningCAKey", Refused("x"))),
    }),
    "join": Body("/swarm/join", {}, {**MEMBER, "RemoteAddrs": WORDS, "JoinToken": "word"}),
    "swarm": Body("/swarm/update", {"CAConfig.SigningCACert": "a"}, {
        **SWARM, **below("CAConfig", each("SigningCACert SigningCAKey", "x")), "Dispatcher.HeartbeatPeriod": 5 * 10**9,
    }),
    "unlock": Body("/swarm/unlock", {}, {"UnlockKey": "word"}),
    "login": Body("/auth", {"username": "a", "password": "b"}, {
        **each("username password", "word"), "serveraddress": "registry.test", "email": Needless("a", AS_DOCKER),
    }),
    **{kind: Body(f"/{kind}s/create", {}, CONTENT) for kind in ("secret", "config")},
    **{f"{kind} update": Body(f"/{kind}s/{{name}}/update", {}, CONTENT) for kind in ("secret", "config")},
}
# fmt: on
