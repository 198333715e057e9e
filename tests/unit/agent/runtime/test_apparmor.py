"""When containers are confined by AppArmor, and that its own tool understands the profile."""

import logging
import subprocess
from pathlib import Path

import pytest
from swarm.host.process import run

from agent.runtime.apparmor import PROFILE, PROFILE_NAME, load_profile, remove_crun_rule, stacks_profiles

CRUN = "profile crun /usr/bin/crun flags=(unconfined) {\n  include if exists <local/crun>\n}\n"


@pytest.fixture
def host(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture) -> Path:
    """A host with AppArmor, whose parser keeps what it loads in `loaded`."""
    (tmp_path / "enabled").write_text("Y\n")
    parser = tmp_path / "apparmor_parser"
    parser.write_text(f'#!/bin/sh\n[ "$1" = --replace ] && cat $3 > {tmp_path}/loaded\n')
    parser.chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:/usr/bin:/bin")
    caplog.set_level(logging.INFO)
    return tmp_path


async def test_the_profile_is_loaded_on_a_host_with_apparmor(host: Path) -> None:
    assert await load_profile(host / "enabled", host) == PROFILE_NAME
    assert (host / "loaded").read_text() == PROFILE


@pytest.mark.parametrize("answer", ["N\n", None])
async def test_a_host_without_apparmor_says_so_once(
    host: Path, caplog: pytest.LogCaptureFixture, answer: str | None
) -> None:
    (host / "enabled").unlink() if answer is None else (host / "enabled").write_text(answer)
    assert await load_profile(host / "enabled", host) == ""
    assert not (host / "loaded").exists()
    assert [record.message for record in caplog.records] == [
        "this host does not use AppArmor; containers run without it"
    ]


async def test_a_profile_that_cannot_be_loaded_does_not_stop_containers(
    host: Path, caplog: pytest.LogCaptureFixture
) -> None:
    (host / "apparmor_parser").write_text("#!/bin/sh\necho no policy for you >&2; exit 1\n")
    assert await load_profile(host / "enabled", host) == ""
    (record,) = caplog.records
    assert record.levelno == logging.WARNING and "no policy for you" in record.message


def test_crun_stacks_profiles_only_without_new_privileges_and_if_it_has_its_own(tmp_path: Path) -> None:
    process = {"noNewPrivileges": True, "apparmorProfile": PROFILE_NAME}
    assert not stacks_profiles(process, tmp_path)
    (tmp_path / "crun").write_text(CRUN)
    assert stacks_profiles(process, tmp_path)
    assert not stacks_profiles(process | {"noNewPrivileges": False}, tmp_path)
    assert not stacks_profiles({"noNewPrivileges": True}, tmp_path)


def test_the_parser_understands_the_profile() -> None:
    """It only checks: nothing is loaded, and no kernel with AppArmor is needed."""
    words = ["/usr/sbin/apparmor_parser", "--skip-kernel-load", "--skip-cache", "--names"]
    done = subprocess.run(words, input=PROFILE, capture_output=True, text=True, timeout=60, check=False)
    assert (done.returncode, done.stdout.split()) == (0, [PROFILE_NAME]), done.stderr


def test_processes_may_signal_each_other_if_crun_has_stacked_the_profile() -> None:
    assert f'signal (send) peer="crun//&{PROFILE_NAME}",' in PROFILE


async def test_the_profile_of_crun_gets_the_network_once_and_keeps_the_operators_rules(host: Path) -> None:
    (host / "crun").write_text(CRUN)
    (local := host / "local/crun").parent.mkdir()
    local.write_text("signal,")
    await load_profile(host / "enabled", host)
    assert (host / "loaded").read_text() == CRUN
    await load_profile(host / "enabled", host)
    assert local.read_text().count("network,") == 1
    words = ["/usr/sbin/apparmor_parser", "--skip-kernel-load", "--skip-cache", "--base", host, host / "crun"]
    await run([str(word) for word in words])
    remove_crun_rule(host)
    assert local.read_text() == "signal,"


async def test_a_profile_that_confines_crun_stays_as_it_is(host: Path) -> None:
    (host / "crun").write_text(CRUN.replace("flags=(unconfined)", ""))
    await load_profile(host / "enabled", host)
    assert not (host / "local").exists()


async def test_containers_stay_confined_if_the_profile_of_crun_does_not_load(
    host: Path, caplog: pytest.LogCaptureFixture
) -> None:
    (host / "crun").write_text(CRUN)
    (host / "apparmor_parser").write_text('#!/bin/sh\n[ -z "$3" ] && cat\n')
    assert await load_profile(host / "enabled", host) == PROFILE_NAME
    assert "may have no network" in caplog.text and not (host / "local/crun").read_text()
