"""Volumes with options: what `mount` gets, and that passwords in them appear nowhere else."""

import os
import socket
import stat
from pathlib import Path
from typing import Any

import pytest
from swarm.basics.errors import DeadlineExceeded, FailedPrecondition
from swarm.host.process import CommandFailed, run

from agent.volumes import mounting

SHARE = {"type": "cifs", "device": "//127.0.0.1/my films", "o": "username=ann,password=se#cr\\et,ro"}


@pytest.fixture
def program(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Any:
    """Puts a shell script in the place of `mount`."""

    def install(text: str) -> None:
        path = tmp_path / "bin" / "mount"
        path.parent.mkdir()
        path.write_text(f"#!/bin/sh\n{text}\n")
        path.chmod(path.stat().st_mode | stat.S_IXUSR)
        monkeypatch.setenv("PATH", f"{path.parent}:{os.environ['PATH']}")

    return install


async def test_passwords_of_volumes_stand_in_no_command_line(program: Any, tmp_path: Path) -> None:
    program(f"""echo "$*" > {tmp_path}/arguments; cat "$3" > {tmp_path}/table""")
    await mounting.mount(SHARE, tmp_path / "data")
    assert "se#" not in (tmp_path / "arguments").read_text()
    assert (tmp_path / "table").read_text() == (
        rf"//127.0.0.1/my\040films {tmp_path}/data cifs username=ann,password=se\043cr\134et,ro,addr=127.0.0.1 0 0" "\n"
    )


async def test_errors_of_mounts_name_no_password(program: Any, tmp_path: Path) -> None:
    program("exec sleep 60")
    with pytest.raises(FailedPrecondition, match="mounting took longer than") as caught:
        await mounting.mount(SHARE, tmp_path / "data", timeout=0.2)
    assert "se#" not in str(caught.value)


async def test_errors_of_programs_quote_no_arguments() -> None:
    with pytest.raises(CommandFailed, match=r"^`sh` ended with exit code 3: no such thing$"):
        await run(["sh", "-c", "echo no such thing >&2; exit 3", "--password=secret"])
    with pytest.raises(DeadlineExceeded, match=r"^`sleep` did not end within 0\.1 s and was killed$"):
        await run(["sleep", "60"], timeout=0.1)


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ({"type": "nfs", "device": ":/export", "o": "addr=127.0.0.1,rw"}, "addr=127.0.0.1,rw"),
        ({"type": "nfs", "device": ":/export", "o": "rw,addr=localhost"}, "rw,addr=127.0.0.1"),
        ({"type": "cifs", "device": "//localhost/films"}, "addr=127.0.0.1"),
        ({"type": "cifs", "device": "//nowhere.invalid/films", "o": "ip=10.0.0.9"}, "ip=10.0.0.9"),
        ({"type": "tmpfs", "device": "tmpfs"}, ""),
    ],
)
async def test_the_kernel_gets_the_addresses_of_file_servers(options: dict[str, str], expected: str) -> None:
    found = (await mounting.resolve_server_address(options))["o"]
    assert found.replace("::1", "127.0.0.1") == expected


@pytest.mark.parametrize(("host", "reason"), [("nas", "Name or service not known"), ("nas..home", "it is not a valid")])
async def test_an_unknown_file_server_is_named(monkeypatch: pytest.MonkeyPatch, host: str, reason: str) -> None:
    resolve = socket.getaddrinfo
    monkeypatch.setattr(socket, "getaddrinfo", lambda *call: resolve(*call[:5], socket.AI_NUMERICHOST))  # no DNS
    with pytest.raises(FailedPrecondition, match=f"the file server '{host}' was not found: {reason}"):
        await mounting.resolve_server_address({"type": "nfs", "device": ":/export", "o": f"addr={host}"})
