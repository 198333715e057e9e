"""What the user reads if a login fails. Scripts stand in for `ssh` and `sudo`; the tests on servers use the real ones."""

import platform
from pathlib import Path

import pytest

from orchestrator.servers import remote
from orchestrator.servers.remote import Server, connected

# An `ssh` to a host where ann logs in, and where sudo runs the shell commands in place of SUDO.
AS_ANN = """
case "$*" in
    *"exec cat") echo swarm-is-connected; exec cat ;;
    *" sudo -k "*) SUDO ;;
    *) echo 1000 ann ;;
esac
"""


@pytest.fixture
def failure(tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setenv("PATH", f"{tmp_path}:/usr/bin:/bin")
    monkeypatch.setattr(remote, "_has_terminal", lambda: True)
    monkeypatch.setattr("getpass.getpass", lambda _: "secret")

    def log_in(script: str) -> str:
        (tmp_path / "ssh").write_text(f"#!/bin/sh\n{script}\n")
        (tmp_path / "ssh").chmod(0o755)
        with connected([Server("one")]) as failures:
            return "".join(map(str, failures.values()))

    return log_in


def test_a_greeting_does_not_hide_why_ssh_failed(failure) -> None:
    assert failure("echo Welcome; echo Broken pipe >&2; exit 255").startswith("Broken pipe;")


def test_a_cloud_image_names_the_right_user(failure) -> None:
    assert "Log in as ubuntu" in failure("echo Permanently added one >&2; echo Log in as ubuntu; echo; exit 142")


@pytest.mark.parametrize(
    "words", ["ann is not in the sudoers file.", "sudo: I'm sorry ann. I'm afraid I can't do that"]
)
def test_a_user_whom_sudo_forbids_has_no_wrong_password(failure, words: str) -> None:
    assert "ann may not run commands" in failure(AS_ANN.replace("SUDO", f'echo "{words}" >&2; exit 1'))


def test_a_warning_about_the_settings_of_sudo_forbids_nothing(failure) -> None:
    sudo = 'echo /etc/sudoers.d/x: unknown setting >&2; read -r typed; [ "$typed" = secret ]'
    assert failure(AS_ANN.replace("SUDO", sudo)) == ""


def test_windows_is_refused_by_name(failure, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(platform, "system", lambda: "Windows")
    assert failure("exit 1") == "swarmctl cannot use ssh on Windows; install and run it in WSL"
