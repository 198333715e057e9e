"""Each kind of finding has a case in this directory, a cluster test, or a line in NOT_RUN that says why not.

Some advice offers several ways. No case runs those that stream a volume or a snapshot, or that join a host: they need
real agents or managers. `tests/unit/swarm/text/test_advice.py` lets the command line parse the commands of all kinds.
"""

from importlib import import_module
from pathlib import Path
from typing import get_args

from orchestrator.features.findings.finding import Kind
from tests import ROOT
from tests.support.simulations.advice.cases import CASES, FOLLOWED

NOT_RUN = {
    "its command only shows something": """
        node:cloned plugin:plugin-failed service:job-failed service:no-node service:not-ready service:restarting
        service:server-errors service:stalled service:starting service:finishing service:slow-responses""",
    "it has no command: users wait, or repair their program, image or files": """
        certificate:ca-rotation stack:ignored-protection image:image-lost image:image-one-holder service:not-listening
        service:unreachable service:untrusted-image stack:not-removed stack:restoring volume:others-ahead
        service:writes-to-image service:runs-ahead volume:backups-ahead swarm:just-started swarm:not-checked
        volume:copy-in-use service:bad-expression alerts:*""",
    "it acts on a host, its network or its version": """
        manager:certificate-expired manager:no-leader manager:not-compared manager:unreachable node:cannot-encrypt
        node:unconnected node:unfit node:too-old swarm:address-doubled swarm:key-rotation
        swarm:mixed-versions swarm:no-relay swarm:upgrade-running swarm:upgrade-unfinished swarm:wireguard-go
        volume:comparison-overdue volume:file-unreadable
        nodes:* paths:*""",
}  # MODULE:* stands for the open kinds of that module
IN_A_LAB = {  # these cluster tests run the printed advice, and see the finding end
    "service:files-set-aside": "test_volumes_of_images.py::test_the_volume_of_an_image_follows_its_slot",
    "service:files-left-behind": "test_volumes_of_images.py::test_the_volume_of_an_image_follows_its_slot",
    "manager:state-differs": "test_own_faults.py::test_a_swarm_contains_its_own_faults",
    "service:not-scraped": "test_monitoring.py::test_one_label_is_all_that_a_service_needs",
    "service:no-monitoring": "test_expressions.py::test_a_queue_scales_its_workers_alerts_and_fails_a_release",
    "service:egress-refused": "test_team_limits.py::test_a_task_reaches_only_what_its_team_may",
}
IN_THE_SWARM_SIMULATION = {
    "volume:backup-partial",
    "stack:restore-unfinished",
}  # `tests/support/simulations/swarm/forge.py`


def test_each_kind_is_run_or_says_why_not() -> None:
    for path in Path(__file__).parent.glob("test_*.py"):
        import_module(f"{__package__}.{path.stem}")  # that registers its cases
    run, excused = (
        {*(each.finding for each in CASES), *FOLLOWED, *IN_A_LAB, *IN_THE_SWARM_SIMULATION},
        " ".join(NOT_RUN.values()).split(),
    )
    assert run.isdisjoint(excused)
    listed = [each.split(":") for each in (*run, *excused)]
    assert {kind for _, kind in listed} - {"*"} == set(get_args(Kind))
    with_open_kinds = {
        path.stem for path in ROOT.glob("orchestrator/features/findings/**/*.py") if "OpenKind(" in path.read_text()
    }
    assert {module for module, kind in listed if kind == "*"} == with_open_kinds


def test_the_cluster_tests_exist() -> None:
    for test in IN_A_LAB.values():
        file, name = test.split("::")
        assert f"\ndef {name}(" in (ROOT / "tests/cluster" / file).read_text()
