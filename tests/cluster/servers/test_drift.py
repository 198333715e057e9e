"""A real firewall is reloaded or closes ports: the agent heals, and `doctor` and `status` name what is closed."""

from tests.support.servers import Site
from tests.support.waiting import eventually


def test_a_restart_of_nftables_heals_and_closed_ports_are_named(swarm: Site) -> None:
    manager, worker, other = swarm.hosts
    manager.swarmctl("service", "create", "--name", "web", "--publish", "8080:80", "--update-monitor", "1s", "web")

    def closed() -> list[str]:
        lines = manager.swarmctl("doctor", "--format", "{{.Check}} {{.Node}} {{.Problem}}", check=False).stdout
        return [line for line in lines.splitlines() if line.startswith(("connections", "tunnels", "networks"))]

    def repairs() -> str:
        return manager.swarmctl("events", "--filter", "event=repair", "--filter", f"node={worker.name}").stdout

    before = repairs()
    try:
        worker.run("systemctl restart nftables")
        eventually(lambda: "table ip swarm is gone" in repairs().removeprefix(before), timeout=120)
    finally:
        worker.run(
            "systemctl stop nftables; ufw --force disable; ufw --force enable"
        )  # Debian's file flushed ufw's rules too
    eventually(lambda: not closed(), timeout=120)

    manager.swarmctl("swarm", "update", "--no-firewall")
    try:
        for host in swarm.hosts:  # 7946 only from managers, and nothing for published ports
            host.run("ufw allow 4789/udp; ufw allow 2377:2378/tcp")
            host.run("ufw allow 7946/tcp" if host is manager else f"ufw allow from {manager.address} to any port 7946")
        said = f"{other.name} cannot be reached at {other.address}:7946 from {worker.name} (timed out)"
        published = f"{other.name} cannot be reached at {other.address}:8080 from "
        eventually(lambda: said in (found := "\n".join(closed())) and published in found, timeout=120)
    finally:
        for host in swarm.hosts:
            host.run(
                "ufw delete allow 4789/udp; ufw delete allow 2377:2378/tcp; ufw delete allow 7946/tcp", check=False
            )
            host.run(f"ufw delete allow from {manager.address} to any port 7946", check=False)
        manager.swarmctl("swarm", "update", "--firewall")


def test_a_report_has_the_journal_also_while_swarmd_is_stopped(swarm: Site) -> None:
    worker = swarm.hosts[1]
    worker.swarmctl("run", "--log-driver", "journald", "--log-opt", "tag=swarmd", "web", "echo", "planted")
    worker.run("systemctl stop swarmd")
    try:
        text = worker.run("swarmctl doctor --report /tmp/report.tar.gz && tar xzOf /tmp/report.tar.gz").stdout
    finally:
        worker.run("rm -f /tmp/report.tar.gz; systemctl start swarmd")
    assert "swarmd listens on" in text and "table ip swarm" in text and "planted" not in text
