"""`service update --canary`, `promote`, `compare` and `rollback`, against the managers' real API."""

import json

import pytest
from swarm.v1 import control_pb2 as control
from swarm.v1.traffic_pb2 import Responses

from orchestrator.cli import main
from orchestrator.cli.progress.comparison import comparison_lines
from tests.support.cli.real_manager import Run, managers, swarmctl
from tests.support.managers.api import ServedApi

__all__ = ["managers", "swarmctl"]

CREATE = ("service", "create", "--detach", "--no-resolve-image", "--name", "web")
UPDATE = ("service", "update", "--detach", "--no-resolve-image", "web")
CANARY = (*UPDATE, "--canary=1", "--image=nginx:2")


def service(swarmctl: Run) -> dict:
    return json.loads(swarmctl("service", "inspect", "web"))[0]["service"]


def test_a_canary_is_shown_resized_and_promoted(swarmctl: Run) -> None:
    swarmctl(*CREATE, "nginx:1")
    assert "+ Image: nginx:2" in swarmctl(*CANARY, "--dry-run")
    swarmctl(*CANARY)
    swarmctl(*UPDATE, "--canary=2")
    assert "0/1 (+0/2 canary)" in swarmctl("service", "ls")
    assert "2 (nginx:2)" in swarmctl("service", "inspect", "--pretty", "web")
    assert "canary" in swarmctl("service", "history", "web").splitlines()[1]
    assert swarmctl("service", "diff", "web").splitlines() == ["- Image: nginx:1", "+ Image: nginx:2"]
    assert "canary.new=revision 2 x2, canary.old=revision 2 x1" in swarmctl("events")
    assert "has no domain" in swarmctl("service", "compare", "web", code=10)
    assert "+ Image: nginx:2" in swarmctl("service", "promote", "--dry-run", "web")
    assert service(swarmctl)["spec"]["task"]["container"]["image"] == "nginx:1"
    swarmctl("service", "promote", "--detach", "web")
    assert service(swarmctl)["spec"]["task"]["container"]["image"] == "nginx:2"
    assert "has no canary" in swarmctl("service", "promote", "web", code=10)


def test_a_canary_keeps_its_secret_and_a_rotation_ends_it(
    swarmctl: Run, managers: ServedApi, capsys: pytest.CaptureFixture[str]
) -> None:
    for name in ("shared", "new"):
        swarmctl("secret", "create", name, __file__)
    swarmctl(*CREATE, "--secret=shared", "nginx:1")
    swarmctl(*CANARY, "--secret-add=new")
    assert 'is used by service "web"' in swarmctl("secret", "rm", "new", code=4)
    assert main.run(["--host", managers.host, "secret", "update", "--detach", "shared", main.__file__]) == 0
    assert 'this update ends the canary of service "web" (revision 2)' in capsys.readouterr().err
    assert service(swarmctl)["spec"]["task"]["container"]["image"] == "nginx:1"
    swarmctl("secret", "rm", "new")


@pytest.mark.parametrize(
    ("created", "changed", "code", "sentence"),
    [
        (["--mode=global"], [], 2, "only replicated services can have a canary"),
        (["--mode=replicated-job"], [], 2, "only replicated services can have a canary"),
        (["--replicas=0"], [], 10, "has no replicas"),
        ([], ["--image=nginx:1"], 2, "would be identical to the other tasks"),
        ([], ["--canary-share=10%"], 2, "has no domain"),
        ([], ["--canary-share=101"], 2, "from 0 to 100"),
        ([], ["--publish-add=81:80"], 2, "cannot change the published ports"),
        ([], ["--domain-add=shop.test,port=80"], 2, "cannot change the domains"),
        (["--mount=source=data-{{.Task.Slot}},target=/data"], [], 10, "a volume for each slot"),
        (
            ["--mount=source=data,target=/data,volume-label=swarm.single-writer=true"],
            [],
            10,
            "would be a second writer",
        ),
    ],
)
def test_what_cannot_work_is_refused(
    swarmctl: Run, created: list[str], changed: list[str], code: int, sentence: str
) -> None:
    swarmctl(*CREATE, *created, "nginx:1")
    before = service(swarmctl)
    assert sentence in swarmctl(*CANARY, *changed, code=code)
    assert service(swarmctl) == before


def test_the_comparison_fits_80_columns() -> None:
    found = control.Comparison(missing=[f'node "m2" does not answer: {"x" * 100}'])
    busy = Responses(classes={2: 9_000_000, 5: 1_000_000}, latency={30000: 10_000_000})
    found.revisions.add(number=128, state="current", image=f"registry.test/{'shop' * 9}:1.2", responses=busy)
    found.revisions.add(number=129, state="canary", image="shop:1.3")
    lines = comparison_lines(found)
    assert max(map(len, lines)) == 80
    assert lines[1].split()[:5] == ["128", "current", "10000000", "1000000", "(10"] and lines[1].endswith("shop:1.2")
    assert lines[2].split() == ["129", "canary", "0", "-", "-", "-", "shop:1.3"]
