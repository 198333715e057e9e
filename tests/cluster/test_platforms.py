"""Images for several platforms in a real registry. All hosts of a lab have the same platform."""

import json

from swarm.identity.peers import TlsFiles

from tests.support.images.registry import put_index
from tests.support.lab import TestLab
from tests.support.waiting import eventually


def test_tasks_only_go_to_nodes_that_can_run_their_image(lab: TestLab) -> None:
    here = next(iter(lab.nodes().values()))["description"]["architecture"]
    tls = TlsFiles(lab.layout.hosts[0].state_directory / "certificates")
    put_index(lab.layout.registry, tls, "web", "both", [here, "sparc"])
    put_index(lab.layout.registry, tls, "web", "foreign", ["sparc"])

    lab.swarmctl("service", "create", "--name", "web", "web:both")
    as_docker = "{{json .Spec.TaskTemplate.Placement.Platforms}}"
    platforms = json.loads(lab.swarmctl("service", "inspect", "--format", as_docker, "web"))
    assert [(each["OS"], each["Architecture"]) for each in platforms] == [("linux", here), ("linux", "sparc")]

    lab.swarmctl("service", "update", "--detach", "--image", "web:foreign", "web")
    reason = f"{len(lab.layout.hosts)} nodes have an unsupported platform (linux/{here}; the image has linux/sparc)"
    eventually(lambda: any(reason in task.message for task in lab.tasks("web")))
    assert len(lab.running("web")) == 1, "the old task stays"
    lab.swarmctl("service", "rollback", "web")
    assert "linux/sparc" in lab.swarmctl("service", "inspect", "--pretty", "web")

    done = lab.run("service", "create", "--mode", "global", "--name", "agents", "web:foreign")
    assert 'no node can run the image "web:foreign", which is for linux/sparc' in done.stderr
    assert lab.tasks("agents") == []
