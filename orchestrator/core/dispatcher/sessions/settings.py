"""Builds the settings that each session receives.

One part is the same for all sessions: the managers, the certificate authority, the registry credentials, the plugins, the
firewall settings and the heartbeat period. It is built once for each batch of store events. The other part is the session's
own node object, without its metadata and most of its description and status. This module does no I/O.
"""

from swarm.basics.clock import duration, seconds_of
from swarm.rules.task_causes import is_out_of_service
from swarm.specs.networking.firewall import firewall_settings
from swarm.v1 import dispatcher_pb2 as dispatcher

from orchestrator.core.dispatcher.liveness import KEEPALIVE_PERIODS, MINIMUM_PERIOD, heartbeat_period
from orchestrator.core.identity.users.rights import has_users
from orchestrator.core.store import Snapshot, kinds

# The settings depend on these.
SETTINGS_KINDS = (kinds.CLUSTER, kinds.NODE, kinds.LOGIN, kinds.TRUST_RULE, kinds.USER, kinds.PROVIDER, kinds.PLUGIN)


class SettingsSource:
    """The settings of all sessions for one snapshot and one heartbeat period in seconds."""

    def __init__(self, snapshot: Snapshot, period: float) -> None:
        self._common = dispatcher.SessionSettings()
        self.update(snapshot, period)

    def update(self, snapshot: Snapshot, period: float) -> bool:
        """Rebuilds the settings. Returns whether the common part changed, which affects every session."""
        self._nodes = snapshot.nodes  # not the snapshot, whose tasks would stay in memory
        before, self._common = self._common, self._make_common_settings(snapshot, period)
        return self._common != before

    def _make_common_settings(self, snapshot: Snapshot, period: float) -> dispatcher.SessionSettings:
        common = dispatcher.SessionSettings(
            heartbeat_period=duration(period),
            keepalive_period=duration(KEEPALIVE_PERIODS * period),
            managers=[
                dispatcher.ManagerEndpoint(node_id=node.id, address=node.manager.address)
                for node in sorted(snapshot.nodes.managers(), key=lambda node: node.id)
                if node.manager.address
            ],
        )
        cluster = snapshot.cluster
        if cluster is not None:
            common.ca_pem = cluster.ca.certificate_pem
            common.default_registry = cluster.spec.default_registry
            common.firewall.CopyFrom(firewall_settings(cluster))
            common.firewall.has_users = has_users(snapshot)
        for rule in sorted(snapshot.table(kinds.TRUST_RULE), key=lambda rule: rule.id):
            common.trust.rules.append(rule.spec)
        logins = sorted((login.spec for login in snapshot.table(kinds.LOGIN)), key=lambda spec: spec.name)
        common.logins.extend(logins)
        common.plugins.extend(sorted(snapshot.table(kinds.PLUGIN), key=lambda plugin: plugin.id))
        return common

    def for_node(self, node_id: str) -> dispatcher.SessionSettings:
        """The settings for a session of this node."""
        settings = dispatcher.SessionSettings()
        settings.CopyFrom(self._common)
        node = self._nodes.get(node_id)
        if node is not None:
            settings.node.CopyFrom(node)
            # The agent reported the description itself, and the status changes too often.
            settings.node.ClearField("description")
            settings.node.ClearField("status")
            settings.node.ClearField("meta")
            if node.description.shutting_down:  # confirms that the managers will replace its tasks
                settings.node.description.shutting_down = True
            if node.description.restarting:
                settings.node.description.restarting = True
            if is_out_of_service(node):
                settings.node.status.cause = node.status.cause
        return settings


def is_period_raised_by_swarm_size(snapshot: Snapshot) -> bool:
    """Whether heartbeats are rare only because the swarm is large, and not because the operator configured a long period."""
    configured = seconds_of(snapshot.cluster.spec.heartbeat_period) if snapshot.cluster is not None else 0.0
    return configured <= MINIMUM_PERIOD < heartbeat_period(len(snapshot.nodes))


def heartbeat_period_for(snapshot: Snapshot, election_timeout: float) -> float:
    """The heartbeat period in seconds for the cluster's size and spec.

    It is at least the election timeout, because a manager without a leader ends its sessions after two periods.
    """
    configured = seconds_of(snapshot.cluster.spec.heartbeat_period) if snapshot.cluster is not None else 0.0
    return heartbeat_period(len(snapshot.nodes), max(configured, election_timeout))
