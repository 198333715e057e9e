"""Each field that a node can send to a manager is classified by the most that a false value can do.

If a test here fails for your field, find every place that reads it, and choose its table. A field may affect other nodes and
their tasks only as far as the managers gave its node a role. It must never decide who gets a key, and advice may have its
text only through `swarm.text.advice`. A new entry in `SHARED` also needs a row in
docs/reference/security.md#a-compromised-worker.
"""

from collections import Counter

from google.protobuf.descriptor import Descriptor
from swarm.identity.authorization import ALLOWED, RELAYED
from swarm.identity.peers import Role

from tests.support.managers.marked_world import METHODS

# Each row is a message and some of its fields. A field that holds a message needs no entry, but that message's fields do.

# Only the node's own session, certificate or state depends on it.
OWN = """
    SessionHello: boot_id boot_counter seen_epoch seen_index cluster_id
    Holdings: sections
    Interest: services
    StatusBatch: sequence
    ReadResult: id outcome responses
    NodeDescription: agent_port role certificate_expires_at restarting shutting_down
    HostFault: kind silent_node_ids
    MeshPeer.Key: generation public_key
    VolumeUsersRequest: volumes
    CheckLeaveRequest: empty_volumes
    JoinRequest: secret csr_pem request_id availability feature_level
    RejoinRequest: secret csr_pem certificate_pem signature
    RenewRequest: csr_pem for_agent
"""

# Users see it as the node's word: in lists, logs, metrics, errors, or the problem of a finding.
SHOWN = """
    NodeDescription: kernel
    HostFault: detail
    HostProblem: problem advice since
    NetworkRepair: at reason
    MeshStatus: userspace error direct
    ClosedPath: node_id port protocol error only_large
    VolumeDriver: error
    VolumeReport: listed
    AuditRecord: number at type action target detail node count
    Actor: user role origin
    Finding: type problem advice note
    NodeDiagnosis: asked_at answered_at
    ReceivedProbes: node_id small large size
    ConnectionsResponse: errors
    Running: task_ids proxy
    LookResponse: notices
    HostUsage: at cpu_seconds cpus memory_bytes memory_limit disk_bytes disk_limit
    VolumeOnNode: created_at mountpoint size_bytes tasks used_at services newest leftover
    VolumeSpec: labels driver options
    VolumeCopies: count every failover before after
    BackupPlan: target schedule secret keep_last keep_daily keep_weekly keep_monthly images without_images
    FindLogsResponse: task_names
    RemoveNodeVolumeResponse: reclaimed_bytes
"""

# The managers overwrite it, or do not read it from a node.
IGNORED = """
    TaskStatus: recorded_at stopped anonymous_data
    AnonymousVolume: taken_by
    Remedy: problem advice cause kind other_node_id
    SlotData: slot kind name node_id hostname task_id past_tasks
    Resources: pids swap_bytes memory_swappiness
    GenericResource: wanted_id
    Finding: name kind severity since team from_metrics short_problem cause_has_advice
    FindingKey: type name kind
    Traffic: missing
    LookResponse: waiting_for
    HostUsage: node_id
    TaskUsage: task_name node_name
    VolumeOnNode: node_id node_name
"""

# It counts only for what the managers gave the node.
BY_ROLE = {
    "a task": """
        TaskStatusUpdate: task_id
        TaskStatus: state at message error health running_since open_ports partner_id cause data
        TaskStatus: changed_directories network_directories project_files snapshots snapshot_problem route_problem
        TaskStatus: written_volumes exposed_ports has_only_added start_seconds
        AnonymousVolume: target name is_unused writes was_filled ready_time has_image_files set_aside_name
        ContainerStatus: container_id pid exit_code last_output image_digest out_of_memory
        MemoryKills: count last_at
        ClosedTask: task_id since
        Listener: address port
        LimitReport: service_id refused volume size_bytes limit_bytes is_enforced
        TaskUsage: task_id at cpu_seconds memory_bytes memory_limit received_bytes sent_bytes read_bytes written_bytes
        TaskUsage: process_count
        TaskProcess: pid parent uid cpu_seconds memory_bytes age command
        AskRouteResponse: status
        PrometheusResponse: body
        ScrapeTaskResponse: page is_open_metrics problem
    """,
    "a volume or a copy": """
        Heartbeat: lease_request
        NodeDescription: missing_volumes
        HeldVolume: name generation contents_at problem moved_bytes size_bytes sent_ahead_to froze volume_id leased settled
        HeldVolume: shortest_interval compared_with compared_bytes labels
        CopyComparison: began_at finished_at differing found_at found example not_set_aside unreadable
        VolumeRoom: name size_bytes room_bytes
        UsedVolume: name used_at by_hand empty size_bytes differing_files in_container left_behind
        Contents: name volume_id generation contents_at compared
        ContentsVersion: forgotten
        ContentsVersion.Branch: id position
        Term: series number
        Successor: node_name since
        FindNodeVolumeResponse: found is_empty
        ListNodeVolumesResponse: unconfirmed
        VolumeCopyOnNode: node_id node_name contents_at compared_at differing_files
        StoredCopy: name size_bytes volume_id generation earlier
        Backup: id contents_at tags
        BackUpTogetherResponse: waits
        BackUpTogetherResponse.Result: volume error error_kind
        CheckBackupsResponse: damage
        CloneVolumesResponse: size_bytes frozen_seconds contents_at copied_bytes shares_blocks waits
    """,
    "an image to keep or to fetch": """
        ImageReport: image_id since present
        FailedFetch: service_id name digest error
        LocateImageRequest: digest pull peer_id failed_peers repeated outcome unpacking
        ResolveImageNameRequest: reference for_team
        AuthorizeTransferRequest: receiver_id digest
        FindImageResponse: found
    """,
    "a proxy": """
        NodeDescription: proxy_addresses
        HostProblem: cause
        Traffic: seconds
        Responses: classes latency
        ServiceTraffic: closed
    """,
    "the relay": "MeshPeer.Sighting: node_id generation endpoint",
    "a manager": """
        Verification: result digest signer detail
        ResolveImageResponse: digest reference config variants
        Platform: architecture os
    """,
}

# Every member has a say in it. These are the powers that the security guide lists.
SHARED = {
    "attract tasks, copies and builds": """
        NodeDescription: hostname os architecture engine_labels memory_reserve_bytes memory_shortage
        Resources: nano_cpus memory_bytes
        GenericResource: kind count ids aliases
        VolumeDriver: name ready version
        HostProblem: kind
        JoinRequest: hostname
    """,
    "delay changes": """
        NodeDescription: engine_version feature_level certificate_authority
        MeshStatus: step
        NetworkAck: index
    """,
    "occupy ports and addresses": """
        NodeDescription: address data_path_address host_networks
        JoinRequest: address data_path_address local_address behind_nat
        MeshPeer: local_address
        MeshStatus: path_mtu
        PortConflict: protocol port program
    """,
    "claim a volume": "VolumeSpec: name",
    "join attachable networks": "AttachmentRequest: container_id network names address attempt",
    "describe an image": """
        InspectImageResponse: architecture os layers config document layer_sizes node_id named_ago is_private
        InspectImageResponse: document_bytes
        ImageInfo: id names digest size_bytes created_at containers labels
    """,
}

# Managers decide nothing by these methods of agents. They pass the data on to the user who asked, or never call them.
PASSED_ON = """
    NodeAgent: TaskLogs
    NodeInside: Connect
    NodeContainers: Attach ReportEvent
    NodeVolumes: Transfer
    NodeSystem: GetReport GetDiskUsage Prune
    NodeUsage: GetUsageHistory
    NodeCopies: Receive Complete Checksum UpdateComparison
    ImagePeers: Fetch
    Images: CheckLogin ListBuildCache PruneBuildCache
    Metrics: Scrape
"""
_ALSO_READ = (
    "/swarm.v1.Images/Resolve",
    "/swarm.v1.Images/Inspect",
    "/swarm.v1.NodeInside/Look",
)  # of those that managers relay


def entries(*tables: str) -> list[str]:
    rows = (line.split(":") for table in tables for line in table.strip().splitlines())
    return [f"{owner.strip()}.{name}" for owner, names in rows for name in names.split()]


def fields_within(message: Descriptor) -> set[str]:
    """The fields that hold values, in the message and in those that it contains."""
    found = set()
    for field in message.fields:
        is_map = field.message_type is not None and field.message_type.GetOptions().map_entry
        inner = (field.message_type.fields_by_name["value"] if is_map else field).message_type
        if inner is not None and inner.file.package == "swarm.v1":
            found |= fields_within(inner)
        else:
            found.add(field.full_name.removeprefix("swarm.v1."))
    return found


def reported_fields() -> set[str]:
    """Of the requests that workers and joining hosts may make, and of the responses of agents."""
    found, passed_on = set(), entries(PASSED_ON)
    for path, method in METHODS.items():
        service = method.containing_service.name
        is_relayed = path in RELAYED.values() and path not in _ALSO_READ
        if is_relayed or f"{service}.{method.name}" in passed_on:
            continue
        if service.startswith("Node") or service in ("Images", "ImagePeers", "Metrics"):
            found |= fields_within(method.output_type)
        elif service == "Enrolment" or Role.WORKER in ALLOWED.get(path, ()):
            found |= fields_within(method.input_type)
    return found


def test_each_reported_field_is_classified_once() -> None:
    classified = Counter(entries(OWN, SHOWN, IGNORED, *BY_ROLE.values(), *SHARED.values()))
    assert classified == Counter(reported_fields()), "see the top of this file"


def test_the_methods_that_are_passed_on_exist() -> None:
    assert {f"/swarm.v1.{each.replace('.', '/')}" for each in entries(PASSED_ON)} <= set(METHODS)
