"""The fork server, with a module that runs its argument as code."""

import asyncio
import os
import signal
import sys
from collections.abc import Iterator
from pathlib import Path
from subprocess import DEVNULL, PIPE, STDOUT

import pytest
from swarm.host.forks.client import UNKNOWN_EXIT_CODE, ForkedProcess, ForkServer
from swarm.host.process import kill_group, run

from agent.host import processes
from tests.support.waiting import until

SCRIPT = """
import os, resource, sys
import library
if __name__ == "__main__":
    exec(sys.argv[1])
"""
WAITS = "print(os.getppid(), flush=True); print(input()); sys.exit(3)"


@pytest.fixture(autouse=True)
def modules(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "script.py").write_text(SCRIPT)
    (tmp_path / "library.py").write_text("VERSION = 1")
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))


@pytest.fixture
def forks() -> Iterator[ForkServer]:
    yield (server := ForkServer(idle_seconds=600))
    server.close()


async def printed(forks: ForkServer, code: str, *arguments: str, **options) -> str:
    process = await forks.start("script", [code, *arguments], stdin=DEVNULL, stdout=PIPE, stderr=STDOUT, **options)
    return (await process.communicate())[0].decode().strip()


async def waiting(forks: ForkServer) -> tuple[ForkedProcess, int]:
    """A process that repeats a line and exits with 3, and the pid of its server."""
    process = await forks.start("script", [WAITS], stdin=PIPE, stdout=PIPE)
    return process, int(await process.stdout.readline())


async def test_many_processes_come_from_one_server(forks: ForkServer) -> None:
    parents = await asyncio.gather(*(printed(forks, "print(os.getppid())") for _ in range(20)))
    assert len(set(parents)) == 1 and int(parents[0]) != os.getpid()


@pytest.mark.parametrize(
    ("code", "exit_code", "complaint"),
    [
        ("pass", 0, b""),
        ("sys.exit()", 0, b""),
        ("sys.exit(7)", 7, b""),
        ("sys.exit('no')", 1, b"no\n"),
        ("1 / 0", 1, b"ZeroDivisionError: division by zero\n"),
        ("os.kill(os.getpid(), 15)", -signal.SIGTERM, b""),
    ],
)
async def test_a_process_ends_as_python_does(forks: ForkServer, code: str, exit_code: int, complaint: bytes) -> None:
    process = await forks.start("script", [code], stderr=PIPE)
    assert (await process.communicate())[1].endswith(complaint)
    assert process.returncode == exit_code


async def test_large_arguments_and_streams_arrive(forks: ForkServer) -> None:
    code, data = "sys.stdout.buffer.write(sys.stdin.buffer.read()); sys.exit(len(sys.argv[2]) >> 20)", bytes(3 << 20)
    process = await forks.start("script", [code, "\udcff" * (2 << 20)], stdin=PIPE, stdout=PIPE)
    assert (await process.communicate(data))[0] == data
    assert process.returncode == 2


@pytest.mark.parametrize(("files", "exit_code"), [(["__init__.py", "__main__.py"], 7), (["__init__.py"], 1)])
async def test_a_package_runs_its_main_module_or_fails(forks, tmp_path, files, exit_code) -> None:
    (tmp_path / "package").mkdir()
    for name in files:
        (tmp_path / "package" / name).write_text(SCRIPT if name == "__main__.py" else "")
    process = await forks.start("package", ["assert __package__ == 'package'; sys.exit(7)"], stderr=DEVNULL)
    assert await process.wait() == exit_code


async def test_a_module_that_cannot_be_imported_fails_only_its_process(forks: ForkServer) -> None:
    server = await printed(forks, "print(os.getppid())")
    process = await forks.start("missing", stderr=PIPE)
    assert b"No module named 'missing'" in (await process.communicate())[1]
    assert await printed(forks, "print(os.getppid())") == server


async def test_nothing_of_one_process_reaches_the_next(forks: ForkServer, tmp_path: Path) -> None:
    show = (
        "print(os.getcwd(), os.getenv('WORD'), library.VERSION, resource.getrlimit(resource.RLIMIT_CPU), sys.argv[2:])"
    )
    change = f"library.VERSION = 9; resource.setrlimit(resource.RLIMIT_CPU, (50, 50)); {show}"
    before = await printed(forks, show)
    changed = await printed(forks, change, "own", cwd=tmp_path, env={"WORD": "own"})
    assert changed == f"{tmp_path} own 9 (50, 50) ['own']"
    assert await printed(forks, show) == before


async def test_a_process_has_only_its_own_descriptors(forks: ForkServer, tmp_path: Path) -> None:
    other, _ = await waiting(forks)
    code = "print(*(n for n in range(1000) if os.path.lexists(f'/proc/self/fd/{n}')), os.read(3, 99), os.read(9, 99))"
    (tmp_path / "empty").touch()
    with (tmp_path / "library.py").open() as one, (tmp_path / "empty").open() as nothing:
        found = await printed(forks, code, descriptors={9: one.fileno(), 3: nothing.fileno()})
    assert found == "0 1 2 3 9 b'' b'VERSION = 1'"
    await kill_group(other)
    assert other.returncode == -signal.SIGKILL


async def test_an_idle_server_exits_and_another_one_starts() -> None:
    forks = ForkServer(idle_seconds=0.01)
    first = int(await printed(forks, "print(os.getppid())"))
    await until(lambda: processes.is_zombie(first))
    assert int(await printed(forks, "print(os.getppid())")) != first


async def test_no_start_is_lost_while_servers_retire() -> None:
    forks = ForkServer(idle_seconds=0)
    assert [await printed(forks, f"print({number})") for number in range(3)] == ["0", "1", "2"]


async def test_a_server_stays_only_for_exit_codes_that_are_awaited(forks: ForkServer) -> None:
    (awaited, server), (disowned, _) = await waiting(forks), await waiting(forks)
    disowned.disown()
    forks.close()
    await awaited.communicate(b"\n")
    assert awaited.returncode == 3
    await until(lambda: processes.is_zombie(server))
    disowned.stdin.write(b"still here\n")
    assert await disowned.stdout.read() == b"still here\n"


async def test_a_process_outlives_a_server_that_is_killed(forks: ForkServer) -> None:
    process, server = await waiting(forks)
    os.kill(server, signal.SIGKILL)
    assert await printed(forks, "print('next')") == "next"
    assert (await process.communicate(b"still here\n"))[0] == b"still here\n"
    assert process.returncode in (3, UNKNOWN_EXIT_CODE)  # another test may have made this process a subreaper


async def test_a_subreaper_learns_the_exit_code_without_the_server() -> None:
    program = f"""
import asyncio, os
from swarm.host import linux
from swarm.host.forks.client import FORKS
async def main():
    linux.become_subreaper()
    process = await FORKS.start("script", [{WAITS!r}], stdin={PIPE}, stdout={PIPE})
    os.kill(server := int(await process.stdout.readline()), 9)
    while os.path.exists(f"/proc/{{server}}"):
        await asyncio.sleep(0.01)
    await process.communicate(b"\\n")
    print(process.returncode)
asyncio.run(main())
"""
    assert (await run([sys.executable, "-c", program])).text == "3\n"


async def test_a_server_whose_files_have_changed_is_replaced(forks: ForkServer, tmp_path: Path) -> None:
    assert await printed(forks, "print(library.VERSION)") == "1"
    (tmp_path / "new").write_text("VERSION = 22")
    (tmp_path / "new").replace(tmp_path / "library.py")
    assert await printed(forks, "print(library.VERSION)") == "22"


async def test_a_start_that_is_cancelled_runs_nothing(forks: ForkServer, tmp_path: Path) -> None:
    starting = asyncio.create_task(forks.start("script", [f"open('{tmp_path}/ran', 'w')"]))
    await asyncio.sleep(0)
    starting.cancel()
    server = int(await printed(forks, "print(os.getppid())"))
    await until(lambda: not processes.descendants(server))
    assert not (tmp_path / "ran").exists()


async def test_a_server_that_cannot_run_is_an_error(forks: ForkServer, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "executable", "/bin/false")
    with pytest.raises(OSError, match="the fork server exits at once"):
        await forks.start("script")
