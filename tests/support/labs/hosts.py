"""Acts on the hosts of a lab: runs commands there, changes their firewalls and routes, and joins them."""

import subprocess

from tests.support.lab import TestLab
from tests.support.programs import DOCKER


def run_in(namespace: str, *command: str) -> None:
    subprocess.run(["nsenter", f"--net=/run/netns/{namespace}", *command], check=True, timeout=30)


def isolate(lab: TestLab) -> None:
    """Removes the routes that lead out of the lab."""
    for host in lab.layout.hosts:
        run_in(host.router_namespace if host.behind_nat else host.namespace, "ip", "route", "flush", "exact", "0/0")


def join(lab: TestLab, host: str, *flags: str, role: str = "worker") -> subprocess.CompletedProcess[str]:
    token = lab.swarmctl("swarm", "join-token", "--quiet", role).strip()
    return lab.run("swarm", "join", "--token", token, *flags, lab.host("m1").address, node=host)


def on(lab: TestLab, host: str, *command: str) -> str:
    return lab.swarmctl("lab", "exec", host, "--", *command)


def drop_incoming(lab: TestLab, host: str, *matches: str) -> None:
    """Acts as a provider's firewall, in the table `inet cloud`. Each call replaces the rules and their counters."""
    rules = "".join(f"{match} counter drop; " for match in matches)
    chain = f"chain input {{ type filter hook input priority 0; {rules}}};"
    on(lab, host, "nft", f"add table inet cloud; flush table inet cloud; add table inet cloud {{ {chain} }}")


def docker(lab: TestLab, host: str, *arguments: str, exit_code: int = 0) -> str:
    command = [DOCKER, "--host", f"unix://{lab.host(host).docker_socket}", *arguments]
    done = subprocess.run(command, capture_output=True, text=True, timeout=90, check=False)
    assert done.returncode == exit_code, f"{command}: {done.stdout}\n{done.stderr}"
    return (done.stderr if exit_code else done.stdout).strip()
