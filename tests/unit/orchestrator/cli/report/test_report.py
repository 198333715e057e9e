"""What a bug report leaves out, and that it is written without a swarm."""

import json
from pathlib import Path

import pytest
from swarm.host.report import scrubbed
from swarm.v1 import types_pb2 as types

from orchestrator.cli import main
from orchestrator.cli.report.fields import Censor
from tests.support.cli.reports import files_of


def test_settings_are_hidden_in_objects_and_in_the_sentences_that_quote_them() -> None:
    service = types.Service(spec=types.ServiceSpec(name="shop_web", labels={"stack": "shop_web", "key": "planted-1"}))
    spec = service.spec.task
    spec.container.MergeFrom(
        types.ContainerSpec(image="web:1", env=["A=planted-2"], args=["--key", "planted-3"], command=["planted-4"])
    )
    spec.container.health.test.append("planted-5")
    spec.container.mounts.add(source="/planted", target="/data")
    spec.log.options["syslog-address"] = "tcp://planted-6:514"
    task = types.Task(status=types.TaskStatus(error="exit code 1 (out of memory): planted output"))
    task.status.container.last_output = "planted output"
    event = types.Event(action="exec_start: planted", attributes={"state.new": "down", "command": "planted"})
    censor = Censor()
    files = {"all.json": censor.documents([service, task, event]), "w1/swarmd.log": "shop_web: planted-2 planted-6:514"}
    text = json.dumps(censor.cleaned(files))
    assert "planted" not in text
    assert all(kept in text for kept in ("web:1", "shop_web: ", "/data", "exit code 1 (out of memory)", '"down"'))


@pytest.mark.parametrize(
    "line",
    [
        "joining with SWMTKN-1-planted-planted",
        "SWMKEY-1-planted",
        "cannot post to https://chat.example/hooks/planted now",
        "s3:host/planted is locked",
        "sftp:ann@planted:/backups is locked",
        "-----BEGIN EC PRIVATE KEY-----\nplanted\n-----END EC PRIVATE KEY-----",
        "task failed: unhealthy: planted",
    ],
)
def test_logs_lose_keys_tokens_urls_and_the_output_of_containers(line: str) -> None:
    cleaned = scrubbed(f"before\n{line}\n`nft` ended with exit code 1: after")
    assert "planted" not in cleaned and cleaned.startswith("before") and cleaned.endswith("after")


def test_a_host_whose_swarmd_is_down_reports_its_own_logs(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    for name in ("RUN_DIRECTORY", "LAB_DIRECTORY"):
        monkeypatch.setattr(f"orchestrator.client.target.{name}", tmp_path / "absent")
    monkeypatch.setattr("orchestrator.cli.report.archive.STATE_DIRECTORY", tmp_path)
    monkeypatch.setenv("PATH", str(tmp_path / "absent"))  # the test reads nothing of this machine
    monkeypatch.chdir(tmp_path)
    (tmp_path / "logs").mkdir()
    (tmp_path / "logs" / "manager.log").write_text("old\n" * 100_000 + "the disk is full\n")
    assert main.run(["doctor", "--report"]) == 0
    archive = Path(capsys.readouterr().out.strip())
    files = files_of(archive)
    assert archive.stat().st_mode & 0o777 == 0o600
    assert (
        files["this-host/manager.log"].endswith("the disk is full\n") and len(files["this-host/manager.log"]) < 300_000
    )
    assert "swarmd does not run" in files["missing.log"]
    for wrong in (tmp_path / "absent" / "report", tmp_path / "logs"):
        assert main.run(["doctor", "--report", str(wrong)]) == 2
    assert {path.name for path in tmp_path.iterdir()} >= {"logs", archive.name} and not list(tmp_path.glob(".report-*"))
