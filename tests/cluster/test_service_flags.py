"""Tests the effect of every flag of `service create` and `service update` inside a container.

**A new flag needs a row.** If a command in the container can show its effect, add the flag to `CREATED` or `CHANGED`.
All rows of a table share one service, so a row costs almost no time. If another test shows the effect, add the name of
that test to `ELSEWHERE`.
"""

import asyncio
import re
import socketserver
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

from swarm.specs.services import flags

from orchestrator.lab import hosts
from tests.support.lab import TestLab
from tests.support.waiting import eventually

ROOT = Path(__file__).parents[2]


class Row(NamedTuple):
    """`words` is the value of the flag (None: it takes none). `look` is a shell command to run in the container, or
    `CGROUP V1 V2` with the names of its cgroup file in both versions. `sees` is a regular expression that the output
    must match."""

    flag: str
    words: str | None
    look: str
    sees: str


def capability(number: int) -> str:
    return f"echo $(( 0x$(sed -n 's/^CapBnd:.//p' /proc/1/status) >> {number} & 1 ))"


def answers(name: str) -> str:
    return f"nslookup {name}. >/dev/null && echo known || echo unknown"


ENVIRONMENT = "tr '\\0' '\\n' < /proc/1/environ"
COMMAND = "tr '\\0' ' ' < /proc/1/cmdline"
STATUS, MOUNTS, LIMITS = "cat /proc/1/status", "cat /proc/1/mountinfo", "cat /proc/1/limits"
HOSTS, RESOLVER, DEVICES = "cat /etc/hosts", "cat /etc/resolv.conf", "ls -l /dev"
SYSCTLS = "cat /proc/sys/net/core/somaxconn /proc/sys/net/ipv4/ip_default_ttl"
OWN_ADDRESS = (
    "ip -4 addr | grep -c \" $(nslookup all. | sed -n 's/^Address:.*\\(10[.][0-9.]*\\)$/\\1/p' | head -n 1)/\""
)

CREATED = [
    Row("name", "all", ENVIRONMENT, r"SERVICE=all\n"),
    Row("label", "zone=a", ENVIRONMENT, r"ZONE=a\n"),
    Row("label", "old=1", ENVIRONMENT, r"OLD_LABEL=1\n"),
    Row("constraint", "node.hostname==w1", ENVIRONMENT, r"NODE=w1\n"),
    Row("env", "COLOUR=red", ENVIRONMENT, r"COLOUR=red\n"),
    Row("env", "OLD=1", ENVIRONMENT, r"\bOLD=1\n"),
    Row("env", "SERVICE={{.Service.Name}}", ENVIRONMENT, r"SERVICE=all\n"),
    Row("env", "ZONE={{.Service.Labels.zone}}", ENVIRONMENT, r"ZONE=a\n"),
    Row("env", "OLD_LABEL={{.Service.Labels.old}}", ENVIRONMENT, r"OLD_LABEL=1\n"),
    Row("env", "NODE={{.Node.Hostname}}", ENVIRONMENT, r"NODE=w1\n"),
    Row("env-file", "ENV_FILE", ENVIRONMENT, r"FROM_FILE=1\n"),
    Row("entrypoint", "/bin/sleep", COMMAND, r"/bin/sleep 1000"),
    Row("init", None, COMMAND, r"^/sbin/docker-init "),
    Row("workdir", "/www", "ls -l /proc/1/cwd", r"-> /www\n"),
    Row("user", "1000:1001", STATUS, r"Uid:\s+1000\b[^\n]*\nGid:\s+1001\b"),
    Row("group", "1002", STATUS, r"Groups:.*\b1002\b"),
    Row("hostname", "box", "hostname", r"^box\n"),
    Row("host", "db:10.9.8.7", HOSTS, r"10\.9\.8\.7\s+db\n"),
    Row("dns-search", "corp", RESOLVER, r"search corp\n"),
    Row("dns-option", "timeout:3", RESOLVER, r"timeout:3"),
    Row("health-cmd", "touch /scratch/asked", "ls /scratch", r"asked\n"),
    Row("cap-add", "SYS_TIME", capability(25), r"^1\n"),
    Row("cap-drop", "KILL", capability(5), r"^0\n"),
    Row("device", "/dev/null:/dev/nothing:r", DEVICES, r"c[^\n]* 1, +3 [^\n]* nothing\n"),
    Row("generic-resource", "gpu=1", ENVIRONMENT, r"DOCKER_RESOURCE_GPU=(one|two)\n"),
    Row("oom-score-adj", "300", "cat /proc/1/oom_score_adj", r"^300\n"),
    Row("sysctl", "net.core.somaxconn=99", SYSCTLS, r"^99\n"),
    Row("ulimit", "nofile=100:200", LIMITS, r"Max open files +100 +200 "),
    Row("read-only", None, MOUNTS, r" / / ro,"),
    Row("no-new-privileges", None, STATUS, r"NoNewPrivs:\s+1\n"),
    Row("tty", None, ENVIRONMENT, r"TERM=xterm\n"),
    Row("mount", "type=tmpfs,target=/scratch,tmpfs-size=1m", MOUNTS, r" /scratch .*size=1024k"),
    Row("limit-cpu", "0.5", "CGROUP cpu/cpu.cfs_quota_us cpu.max", r"^50000\b"),
    Row("reserve-cpu", "0.25", "CGROUP cpu/cpu.shares cpu.weight", r"^(1280|125)\n"),
    Row("limit-memory", "64m", "CGROUP memory/memory.limit_in_bytes memory.max", r"^67108864\n"),
    Row("memory-swap", "1g", "CGROUP memory/memory.memsw.limit_in_bytes memory.swap.max", r"^(1140850688\n|1073741824\n|$)"),
    Row("memory-swappiness", "7", "CGROUP memory/memory.swappiness -", r"^(7\n|$)"),
    Row("limit-pids", "50", "CGROUP pids/pids.max pids.max", r"^50\n"),
    Row("network", "name=flags,alias=second", answers("second"), r"^known"),
    Row("endpoint-mode", "dnsrr", OWN_ADDRESS, r"^1\n"),
]  # fmt: skip
CHANGED = [
    Row("label-add", "zone=b", ENVIRONMENT, r"ZONE=b\n"),
    Row("label-rm", "old", ENVIRONMENT, r"OLD_LABEL=\n"),
    Row("env-add", "COLOUR=blue", ENVIRONMENT, r"COLOUR=blue\n"),
    Row("env-rm", "OLD", ENVIRONMENT, r"^((?!OLD=1\n)[^\n]*\n)*$"),
    Row("args", "2000", COMMAND, r"/bin/sleep 2000"),
    Row("force", None, COMMAND, r"/bin/sleep 2000"),
    Row("group-add", "1003", STATUS, r"Groups:.*\b1003\b"),
    Row("group-rm", "1002", STATUS, r"Groups:((?!1002)[^\n])*\n"),
    Row("host-add", "cache:10.9.8.6", HOSTS, r"10\.9\.8\.6\s+cache\n"),
    Row("host-rm", "db", HOSTS, r"^((?!10\.9\.8\.7)[^\n]*\n)*$"),
    Row("dns-search-add", "home", RESOLVER, r"search home\n"),
    Row("dns-search-rm", "corp", RESOLVER, r"search home\n"),
    Row("dns-option-add", "attempts:4", RESOLVER, r"attempts:4"),
    Row("dns-option-rm", "timeout:3", RESOLVER, r"options ((?!timeout)[^\n])*\n"),
    Row("device-add", "/dev/zero:/dev/naught", DEVICES, r" naught\n"),
    Row("device-rm", "/dev/nothing", DEVICES, r"^((?!nothing)[^\n]*\n)*$"),
    Row("generic-resource-add", "disk=2", ENVIRONMENT, r"DOCKER_RESOURCE_DISK=2\n"),
    Row("generic-resource-rm", "gpu", ENVIRONMENT, r"^((?!DOCKER_RESOURCE_GPU)[^\n]*\n)*$"),
    Row("sysctl-add", "net.ipv4.ip_default_ttl=77", SYSCTLS, r"\n77\n"),
    Row("sysctl-rm", "net.core.somaxconn", SYSCTLS, r"^(?!99\n)"),
    Row("ulimit-add", "core=0", LIMITS, r"Max core file size +0 +0 "),
    Row("ulimit-rm", "nofile", LIMITS, r"Max open files +(?!100 )"),
    Row("mount-add", "type=tmpfs,target=/other", MOUNTS, r" /other "),
    Row("mount-rm", "/scratch", MOUNTS, r"^((?! /scratch )[^\n]*\n)*$"),
    Row("no-healthcheck", None, MOUNTS, r" /other "),  # with the check, it would never be healthy
    Row("network-add", "name=more,alias=third", answers("third"), r"^known"),
    Row("network-rm", "flags", answers("second"), r"^unknown"),
    Row("stop-signal", "USR1", "", ""),  # tested with the end of the next task
]  # fmt: skip

_LIFE, _SECRETS = "tests/cluster/test_service_life.py", "tests/cluster/test_secrets.py"
_SCENARIOS = "tests/simulation/control_plane/test_scenarios.py"
_JOBS = "tests/simulation/control_plane/test_jobs.py"
_RESTARTS, _HEALTH = (
    "tests/unit/orchestrator/core/controllers/test_restarts.py",
    "tests/unit/agent/containers/test_settings_and_health.py",
)
_SPECS, _SCHEDULER = (
    "tests/unit/orchestrator/cli/commands/service/test_specs.py",
    "tests/unit/orchestrator/core/scheduler/test_scheduler.py",
)
_REVISIONS = "tests/unit/orchestrator/cli/commands/service/test_revisions.py"
_HERE = "tests/cluster/test_service_flags.py"
ELSEWHERE = {
    "depends-on": f"{_REVISIONS}::test_a_service_waits_for_those_that_it_depends_on",
    "rebalance": f"{_SCENARIOS}::test_tasks_move_to_a_node_that_came_back_and_then_stay",
    "depends-on-add": f"{_REVISIONS}::test_a_service_waits_for_those_that_it_depends_on",
    "depends-on-rm": f"{_SPECS}::test_each_flag_of_update_changes_its_own_words",
    "domain": "tests/unit/swarm/specs/test_routes.py::test_updates_add_replace_and_remove_routes",
    "domain-add": "tests/unit/swarm/specs/test_routes.py::test_updates_add_replace_and_remove_routes",
    "domain-rm": "tests/unit/swarm/specs/test_routes.py::test_updates_add_replace_and_remove_routes",
    "mode": f"{_SCENARIOS}::test_a_global_service_runs_once_on_each_node_that_qualifies",
    "replicas": f"{_LIFE}::test_scale_up_and_down_and_the_port_follows",
    **dict.fromkeys(
        ("autoscale-max", "autoscale-cpu", "autoscale-requests"),
        "tests/cluster/https/test_scaling.py::test_the_replicas_follow_real_load",
    ),
    **dict.fromkeys(
        ("autoscale-expr", "autoscale-target"),
        "tests/cluster/test_expressions.py::test_a_queue_scales_its_workers_alerts_and_fails_a_release",
    ),
    "maintenance": "tests/cluster/https/test_downtime.py::test_planned_downtime_loses_no_request",
    "max-concurrent": f"{_JOBS}::test_a_job_completes_each_slot_once_and_runs_few_at_a_time",
    "schedule": f"{_JOBS}::test_each_planned_time_leads_to_one_run",
    "schedule-time-zone": "tests/unit/swarm/specs/test_schedules.py::test_the_next_firings",
    "schedule-concurrency": f"{_JOBS}::test_each_planned_time_leads_to_one_run",
    "schedule-catch-up": f"{_JOBS}::test_after_a_pause_late_runs_are_caught_up_within_the_window",
    "job-timeout": f"{_JOBS}::test_a_run_that_exceeds_its_timeout_fails",
    "image": f"{_SCENARIOS}::test_a_healthy_rolling_update_never_falls_below_its_promise",
    "constraint-add": f"{_SPECS}::test_each_flag_of_update_changes_its_own_words",
    "constraint-rm": f"{_SPECS}::test_each_flag_of_update_changes_its_own_words",
    "placement-pref": f"{_SCHEDULER}::test_preferences_spread_over_labels_before_nodes",
    "placement-pref-add": f"{_SPECS}::test_each_flag_of_update_changes_its_own_words",
    "placement-pref-rm": f"{_SPECS}::test_each_flag_of_update_changes_its_own_words",
    "replicas-max-per-node": f"{_SCHEDULER}::test_replicas_per_node_are_limited",
    **dict.fromkeys(
        ("avoid", "avoid-add", "avoid-rm"),
        "tests/simulation/control_plane/test_avoidance.py::test_a_rule_binds_both_services_and_says_so",
    ),
    **dict.fromkeys(
        ("privileged", "pid", "ipc", "gpus"), "tests/cluster/test_host_access.py::test_a_service_gets_its_host_and_gpus"
    ),
    "restart-condition": f"{_SCENARIOS}::test_the_restart_condition_decides",
    "restart-delay": f"{_RESTARTS}::test_a_given_delay_replaces_the_backoff",
    "restart-max-attempts": f"{_SCENARIOS}::test_restarts_end_after_the_maximum_of_attempts_across_leader_changes",
    "restart-window": f"{_RESTARTS}::test_attempts_are_counted_by_revision_and_within_the_window",
    "update-parallelism": f"{_LIFE}::test_a_rolling_update_loses_no_request",
    "update-delay": f"{_SCENARIOS}::test_an_update_waits_its_delay_between_slots",
    "update-failure-action": f"{_SCENARIOS}::test_a_failing_update_rolls_back",
    "update-monitor": f"{_SCENARIOS}::test_a_failing_update_rolls_back",
    "update-max-failure-ratio": f"{_SCENARIOS}::test_a_tolerated_failure_does_not_hold_the_others_up",
    "update-order": f"{_SCENARIOS}::test_a_healthy_rolling_update_never_falls_below_its_promise",
    **{
        f"rollback-{name}": f"{_SCENARIOS}::test_a_failing_update_rolls_back"  # with its own settings
        for name in ("parallelism", "delay", "failure-action", "monitor", "max-failure-ratio", "order")
    },
    "stop-grace-period": "tests/unit/agent/tasks/test_tasks.py::"
    "test_a_container_that_ignores_its_stop_signal_is_killed_after_the_grace_period",
    "dns": "tests/cluster/test_dns.py::test_other_names_go_to_the_hosts_servers_or_to_the_services_own",
    "dns-add": f"{_SPECS}::test_each_flag_of_update_changes_its_own_words",
    "dns-rm": f"{_SPECS}::test_each_flag_of_update_changes_its_own_words",
    **dict.fromkeys(
        ("health-url", "ready-url", "ready-interval", "start-timeout"),
        "tests/cluster/test_readiness.py::test_a_task_gets_traffic_only_while_it_is_ready",
    ),
    **dict.fromkeys(
        ("ready-timeout", "ready-retries"),
        "tests/unit/agent/tasks/test_readiness.py::test_a_readiness_check_has_its_own_times",
    ),
    **dict.fromkeys(
        ("pre-stop", "pre-stop-url", "pre-stop-sleep", "non-root"),
        "tests/cluster/test_pod_lifecycle.py::test_a_pod_starts_and_stops_as_in_kubernetes",
    ),
    "ready-delay": "tests/unit/agent/tasks/test_readiness.py::test_a_readiness_check_begins_after_its_delay",
    "health-delay": "tests/unit/agent/tasks/test_readiness.py::test_a_health_check_pauses_until_its_delay_is_over",
    "ordered": "tests/cluster/test_pods.py::test_redis_with_sentinels_has_one_master_and_keeps_its_keys",
    "no-route-check": "tests/cluster/test_readiness.py::test_a_release_that_answers_5xx_rolls_back_without_visitors",
    "ready-cmd": "tests/unit/agent/tasks/test_readiness.py::test_a_task_of_an_update_fails_if_its_check_never_passes",
    "no-readycheck": "tests/unit/swarm/specs/test_health.py::test_a_check_is_a_url_or_a_command_or_off",
    "health-interval": f"{_HEALTH}::test_probes_are_frequent_at_first_and_then_at_the_interval",
    "health-timeout": f"{_HEALTH}::test_the_services_health_check_overrides_the_images",
    "health-retries": f"{_HEALTH}::test_failures_in_a_row_after_the_first_interval_are_unhealthy",
    "health-start-period": f"{_HEALTH}::test_early_failures_count_for_nothing_and_an_early_success_counts",
    "health-start-interval": f"{_HEALTH}::test_probes_are_frequent_at_first_and_then_at_the_interval",
    "container-label": f"{_HERE}::test_output_goes_to_a_log_server_and_to_service_logs",
    "container-label-add": f"{_SPECS}::test_each_flag_of_update_changes_its_own_words",
    "container-label-rm": f"{_SPECS}::test_each_flag_of_update_changes_its_own_words",
    "log-driver": f"{_HERE}::test_output_goes_to_a_log_server_and_to_service_logs",
    "log-opt": f"{_HERE}::test_output_goes_to_a_log_server_and_to_service_logs",
    "reserve-memory": f"{_LIFE}::test_reservations_decide_where_tasks_fit_and_the_reason_is_reported",
    "publish": f"{_LIFE}::test_deploy_answers_on_every_host_from_every_container",
    "publish-add": f"{_SCENARIOS}::test_publishing_another_port_gives_tasks_an_address_on_the_ingress_network",
    "publish-rm": f"{_SPECS}::test_each_flag_of_update_changes_its_own_words",
    "credential-spec": f"{_SPECS}::test_bad_flags_end_before_anything_is_called",
    "isolation": f"{_SPECS}::test_bad_flags_end_before_anything_is_called",
    **dict.fromkeys(("secret", "config"), f"{_SECRETS}::test_a_secret_is_in_its_containers_and_nowhere_else"),
    **{
        f"{name}-{change}": f"{_SPECS}::test_each_flag_of_update_changes_its_own_words"
        for name in ("secret", "config")
        for change in ("add", "rm")
    },
}


def test_every_flag_has_a_row() -> None:
    rows = {row.flag for row in (*CREATED, *CHANGED)}
    known = {flag.name for new in (True, False) for flag in flags(new=new)}
    assert known - rows - ELSEWHERE.keys() == set(), "add a row to CREATED, CHANGED or ELSEWHERE"
    assert (rows | ELSEWHERE.keys()) - known == set(), "these flags do not exist"
    for test in ELSEWHERE.values():
        file, _, name = test.partition("::")
        assert re.search(rf"^(async )?def {name}\(", (ROOT / file).read_text(), re.MULTILINE), test


def inside(lab: TestLab, task_id: str, look: str) -> str:
    if not look.startswith("CGROUP"):
        return lab.inside(task_id, "/bin/sh", "-c", f"{look} || true")
    _, first, second = look.split()
    controller, _, file = first.partition("/")
    for line in Path(f"/proc/{lab.task_pid(task_id)[1]}/cgroup").read_text().splitlines():
        _, controllers, group = line.split(":", 2)
        path = Path(f"/sys/fs/cgroup{group}/{second}")
        if controller in controllers.split(","):
            path = Path(f"/sys/fs/cgroup/{controller}{group}/{file}")
        if path.exists():
            return path.read_text()
    return ""


def check(lab: TestLab, service: str, rows: list[Row]) -> str:
    """Checks the effects of all rows in the service's only task. Returns the task's id."""
    (task,) = lab.wait_running(service, 1)
    seen = {look: inside(lab, task.id, look) for look in {row.look for row in rows if row.look}}
    wrong = [
        f"--{row.flag} {row.words or ''}: {row.sees} is not in {seen[row.look]!r}"
        for row in rows
        if row.look and not re.search(row.sees, seen[row.look])
    ]
    assert not wrong, "\n".join(wrong)
    return task.id


def arguments(rows: list[Row]) -> list[str]:
    return [word for row in rows for word in (f"--{row.flag}", row.words) if word is not None]


def restart_daemon(lab: TestLab, host: str, *options: str) -> None:
    lab.kill_daemon(host)
    asyncio.run(hosts.start_daemon(lab.host(host), *options))


def test_flags_have_their_effect_inside_a_container(lab: TestLab, tmp_path: Path) -> None:
    (tmp_path / "env").write_text("FROM_FILE=1\n")
    created = [row._replace(words=str(tmp_path / "env")) if row.words == "ENV_FILE" else row for row in CREATED]
    restart_daemon(lab, "w1", "--generic-resources", "gpu=one,two", "--generic-resources", "disk=2")
    try:
        for network in ("flags", "more"):
            lab.swarmctl("network", "create", "-d", "overlay", network)
        lab.swarmctl("service", "create", "--health-start-interval", "200ms", *arguments(created), "web", "1000")
        eventually(lambda: check(lab, "all", created))
        lab.swarmctl("service", "update", *arguments(CHANGED), "all")
        last = eventually(lambda: check(lab, "all", CHANGED))
        lab.swarmctl("service", "update", "--force", "all")
        ended = {task["id"]: task["status"]["container"]["exit_code"] for task in lab.json("service", "ps", "all")}
        assert ended[last] == 128 + 10, "--stop-signal USR1"
    finally:
        restart_daemon(lab, "w1")


def test_a_service_in_its_hosts_network_or_in_none(lab: TestLab) -> None:
    for network in ("host", "none"):
        lab.swarmctl("service", "create", "-d", "--name", network, "--network", network, "web", "/bin/sleep", "1000")
    (on_host,), (alone,) = lab.wait_running("host", 1), lab.wait_running("none", 1)
    addresses = lab.inside(on_host.id, "/bin/sh", "-c", "hostname; ip -4 addr")
    assert addresses.startswith(f"{on_host.node}\n") and f" {lab.host(on_host.node).address}/" in addresses
    links = lab.inside(alone.id, "/bin/sh", "-c", "ip link")
    assert re.findall(r"^\d+: (\w+)", links, re.MULTILINE) == ["lo"]
    assert "is there already" in lab.refused("network", "create", "-d", "overlay", "host")[1]


@contextmanager
def collecting(address: str) -> Iterator[tuple[int, bytearray]]:
    """Runs a TCP server on this machine. Yields its port and the data that it receives."""
    received = bytearray()

    class Handler(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            while data := self.request.recv(65536):
                received.extend(data)

    with socketserver.ThreadingTCPServer((address, 0), Handler) as server:
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield server.server_address[1], received
        server.shutdown()


def test_output_goes_to_a_log_server_and_to_service_logs(lab: TestLab) -> None:
    say = ("web", "/bin/sh", "-c", "echo said; sleep 1000")
    with collecting(lab.layout.gateway) as (port, received):
        options = ("--log-opt", f"fluentd-address={lab.layout.gateway}:{port}", "--log-opt", "labels=zone")
        lab.swarmctl(
            "service", "create", "-d", "--name", "sent", "--container-label", "zone=north", "--log-driver", "fluentd",
            *options, *say,
        )  # fmt: skip
        lab.swarmctl("service", "create", "-d", "--name", "kept", "--log-driver", "local", *say)
        lab.swarmctl("service", "create", "-d", "--name", "lost", "--log-driver", "none", *say)
        eventually(lambda: b"said" in received and b"north" in received)
        for name in ("sent", "kept"):
            eventually(lambda name=name: "said" in lab.swarmctl("service", "logs", name))
        lab.wait_running("lost", 1)
        done = lab.run("service", "logs", "lost")
        assert "said" not in done.stdout and "the log driver is none" in done.stdout + done.stderr
        lab.swarmctl("service", "rm", "sent")
