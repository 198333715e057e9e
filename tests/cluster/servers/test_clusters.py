"""compose-examples/etcd and compose-examples/queue go through a rolling reboot while clients write."""

from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

from tests.support.clusters import DEBIAN, ETCD, TIMEOUT, Clusters, base_image, write_project
from tests.support.servers import servers
from tests.support.waiting import eventually


def test_a_rolling_reboot_keeps_the_quorum_and_lets_jobs_finish(tmp_path: Path) -> None:
    write_project(tmp_path)
    with servers(["bookworm"] * 3, installed=True) as site, ThreadPoolExecutor() as pool:
        first = site.hosts[0]
        site.form_swarm(managers=3)
        first.swarmctl("swarm", "update", "--dispatcher-heartbeat", "5s")
        first.swarmctl("image", "import", "--quiet", "-", DEBIAN, stdin=base_image().read_bytes(), timeout=TIMEOUT)
        first.put("/root/project", tmp_path)
        clusters = Clusters(partial(first.swarmctl, check=False, timeout=TIMEOUT), Path("/root/project"))
        clusters.create()

        site.laptop.swarmctl("context", "create", "shop", "--host", "ssh://root@server1")
        site.laptop.swarmctl("context", "use", "shop")
        logins = [f"--ssh=root@{host.name}" for host in site.hosts]
        with clusters.planned_step():
            rebooting = pool.submit(
                site.laptop.swarmctl, "node", "reboot", "--all", "--yes", *logins, timeout=3 * TIMEOUT
            )
            for _ in site.hosts:  # nothing switches a test server on again
                eventually(lambda: rebooting.done() or not all(each.running for each in site.hosts), timeout=TIMEOUT)
                assert not rebooting.done(), rebooting.result()
                (off,) = (host for host in site.hosts if not host.running)
                off.boot()
            said = rebooting.result().stdout
            assert "Rebooted 3 hosts" in said and ETCD not in said, "the plan must not announce an outage of etcd"
        assert len(set(clusters.running(ETCD).values())) == 3
