"""`node reboot` and `node replace` from a laptop."""

from concurrent.futures import ThreadPoolExecutor

from tests.support.servers import Site, servers
from tests.support.waiting import eventually

# Only a copy that is made after the task has stopped has the second line.
WRITER = 'trap "echo stop >>/data/log; exit" TERM; echo start >>/data/log; while :; do sleep 0.2; done'


def test_hosts_reboot_in_turn_and_the_only_manager_is_replaced() -> None:
    with servers(["bookworm"] * 3, installed=True) as site, ThreadPoolExecutor() as pool:
        manager, worker, spare = site.hosts

        def swarmctl(line: str, *more: str) -> str:
            done = site.laptop.swarmctl(*line.split(), *more, timeout=400)
            print(done.stdout, done.stderr)
            return done.stdout

        Site([manager, worker], site.laptop).form_swarm()
        swarmctl("context create shop --host ssh://root@server1")
        swarmctl("context use shop")
        swarmctl("swarm update --dispatcher-heartbeat 3s --autolock=true")
        swarmctl("node update --availability pause server1")
        swarmctl("volume create --copies 1 --every 1h --failover 30s data")
        swarmctl("service create --quiet --name db --mount source=data,target=/data web sh -c", WRITER)
        swarmctl("node update --availability active server1")
        reboot = "node reboot --all --ssh root@server1 --ssh root@server2 --wait-timeout 3m"
        assert "No host needs" in swarmctl(f"{reboot} --if-required")

        rebooting = pool.submit(swarmctl, f"{reboot} --yes")
        for host in (worker, manager):  # nothing switches a test server on again
            eventually(lambda host=host: rebooting.done() or not host.running, timeout=300, period=0.5)
            assert not rebooting.done(), rebooting.result()
            if host is worker:
                failed_over = "test $(grep -c start /var/lib/swarm/volumes/data/log) = 2 && echo yes"
                eventually(lambda script=failed_over: manager.run(script).stdout, timeout=120, period=1)
            host.boot()
        assert "Down until it is back" in rebooting.result() and "Rebooted 2 hosts" in rebooting.result()

        for _ in range(2):
            assert "server3 has replaced server1" in swarmctl("node replace server1 root@server3 --yes")
        assert swarmctl("node ls --format {{.Hostname}}{{.ManagerStatus}}").split() == ["server3Leader", "server2"]
        assert spare.swarmctl("exec", "db", "cat", "/data/log").stdout.split() == ["start", "stop"] * 3 + ["start"]
