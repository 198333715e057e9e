"""Which nodes run a proxy, and what they keep of its keys."""

import tarfile
from pathlib import Path

from tests.support.https.lab import HttpsLab
from tests.support.waiting import eventually


def test_the_proxy_and_its_keys_move_to_the_selected_nodes(https: HttpsLab, tmp_path: Path) -> None:
    lab, selection = https.lab, "node.hostname==w1"

    https.deploy("shop", "--domain=shop.test", "--constraint=node.hostname==w2", "--update-monitor=1s")
    https.site("shop.test")
    lab.swarmctl("swarm", "update", f"--proxy-constraint-add={selection}")
    try:
        https.site("shop.test", "w1")
        eventually(lambda: https.proxies() == {"w1"}, timeout=60)
        assert b"PRIVATE KEY" not in (lab.host("w1").state_directory / "assignments").read_bytes()
        lab.run("doctor", "--report", str(tmp_path / "report"))
        with tarfile.open(tmp_path / "report") as report:
            parts = [file.read() for member in report if (file := report.extractfile(member))]
        assert any(b"HAProxy version" in part for part in parts)
        assert not any(b"PRIVATE KEY" in part for part in parts)

        lab.swarmctl("node", "drain", "w1")
        lab.swarmctl("service", "update", "--quiet", "--domain-add=new.test", "shop")
        https.site("new.test", "w1")  # DNS still names a drained node
    finally:
        lab.swarmctl("swarm", "update", f"--proxy-constraint-rm={selection}")


def test_a_demoted_manager_keeps_no_proxy_and_no_keys(https: HttpsLab) -> None:
    lab, host = https.lab, https.lab.host("w1")
    https.deploy("shop", "--domain=shop.test", "--constraint=node.hostname==w2", "--update-monitor=1s")
    lab.swarmctl("node", "promote", "w1")
    try:
        https.site("shop.test", "w1")
    finally:
        eventually(lambda: lab.swarmctl("node", "demote", "w1"), timeout=60)
    eventually(lambda: "w1" not in https.proxies(), timeout=60)
    eventually(lambda: not (host.run_directory / "proxy").exists(), timeout=60)
    eventually(lambda: not (host.state_directory / "manager").exists(), timeout=60)
