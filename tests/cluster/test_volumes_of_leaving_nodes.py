"""A server with the only contents of a volume does not go before a drain has moved them."""

from tests.support.lab import temporary_lab
from tests.support.labs.hosts import docker
from tests.support.labs.volumes import start, write
from tests.support.waiting import eventually


def test_a_server_goes_only_after_its_idle_volumes_have_moved(provide_web_image) -> None:
    with temporary_lab(1, 2) as lab:
        provide_web_image(lab)
        for name in ("ann", "bob"):
            start(lab, name, "w1")
            write(lab, name, "homework")
        start(lab, "blank", "w2")
        # Otherwise its next task may use a volume on another node before the drain ends.
        lab.swarmctl("service", "update", "--quiet", "--constraint-add", "node.hostname==w2", "blank")
        lab.swarmctl("service", "rm", "ann", "bob")
        eventually(lambda: "volume ann would not return" in lab.swarmctl("status", "--without", "w1"))

        code, said = lab.refused("swarm", "leave", node="w1")
        assert code == 10 and "the volumes ann, bob" in said and "node drain w1" in said and "--force" not in said
        assert "the volumes ann, bob" in docker(lab, "w1", "swarm", "leave", exit_code=1)
        assert "the volumes ann, bob" in docker(lab, "m1", "node", "rm", "w1", exit_code=1)
        dry_run = lab.run("node", "rm", "--dry-run", "w1")
        assert dry_run.returncode == 10 and "volume bob would not return" in dry_run.stdout

        lab.swarmctl("swarm", "leave", node="w2")  # its volume is in use, but has no files
        eventually(lambda: lab.run("node", "rm", "w2").returncode == 0)

        lab.swarmctl("node", "drain", "w1", timeout=120)
        assert "in use" not in lab.swarmctl("volume", "ls")
        eventually(lambda: "volume ann and 1 more left older contents on w1" in lab.run("status").stdout)
        eventually(lambda: "can be removed only once" not in lab.run("status").stdout)
        assert lab.swarmctl("volume", "prune", "--force", "--filter", "leftover=true").count("on w1") == 2
        lab.swarmctl("swarm", "leave", node="w1")
        eventually(lambda: lab.run("node", "rm", "w1").returncode == 0)
        start(lab, "ann", "m1")
        assert lab.swarmctl("exec", "ann", "cat", "/data/rows").strip() == "homework"
