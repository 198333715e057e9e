"""The program imports lazily. Tests that call `run` bypass that mode, so these start it at its entry point."""

import re
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest
from swarm.specs.scheduling.modes import set_mode
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types

from tests import ROOT
from tests.support.cli.scripted import Script, Served

LAZY = "import sys\nfrom orchestrator.cli.startup.imports import load_pending, make_lazy\nmake_lazy()\n"
# The program ends with `os._exit`.
LISTING_MODULES = """
import os, sys
os._exit = lambda code: print(code, *sys.modules)
from orchestrator.swarmctl import main
main()
"""
HEAVY = {"asyncio", "cryptography", "prometheus_client", "pydantic", "rich", "ssl", "orchestrator.docker.parts"}


def python(code: str, *words: str) -> str:
    done = subprocess.run(
        [sys.executable, "-c", code, *words], capture_output=True, text=True, timeout=600, check=False
    )
    assert (done.returncode, done.stderr) == (0, "")
    return done.stdout


def loaded_by(*words: str) -> tuple[str, set[str]]:
    """The output of a successful command, and the modules that it has loaded."""
    output, _, last = python(LISTING_MODULES, *words).rstrip().rpartition("\n")
    code, *modules = last.split()
    assert code == "0"
    return output, set(modules)


def test_a_short_command_loads_nothing_that_it_does_not_use(script: Script, serve: Callable[..., Served]) -> None:
    spec = types.ServiceSpec(name="web")
    set_mode(spec, "replicated")
    web = control.ServiceSummary(service=types.Service(id="x" * 25, spec=spec))
    script.answers["ListServices"] = control.ListServicesResponse(services=[web])
    listing = ("--host", f"unix://{serve(script).control_socket}", "service", "ls")
    output, modules = loaded_by(*listing)
    assert "web" in output
    assert "grpc" in modules and not modules & HEAVY
    output, modules = loaded_by(*listing, "--format", "{{.Name}}")
    assert output == "web"


def test_an_object_is_unpacked_although_nothing_has_loaded_its_type() -> None:
    code = """
from google.protobuf.any_pb2 import Any
from swarm.basics.packing import unpacked
print(*(type(unpacked(Any(type_url=f"type.googleapis.com/swarm.v1.{name}"))).__name__ for name in ("User", "Unknown")))
"""
    assert python(code) == "User NoneType\n"


@pytest.mark.parametrize("words", [["--help"], ["service", "--help"]])
def test_the_help_of_a_group_loads_no_command(words: list[str]) -> None:
    output, modules = loaded_by(*words)
    assert "inspect" in output
    assert not modules & {*HEAVY, "grpc", "google.protobuf"}


def test_asynchronous_calls_work_after_grpc_was_loaded_without_asyncio(
    script: Script, serve: Callable[..., Served]
) -> None:
    script.answers["ListServices"] = control.ListServicesResponse(services=[control.ServiceSummary(desired=3)])
    code = f"""
def main():
    import grpc
    assert "asyncio" not in sys.modules
    import asyncio.subprocess
    from swarm.v1 import control_pb2, control_pb2_grpc

    async def call():
        async with grpc.aio.insecure_channel("unix://{serve(script).control_socket}") as channel:
            return await control_pb2_grpc.ControlStub(channel).ListServices(control_pb2.ListRequest())

    print(asyncio.run(call()).services[0].desired)
main()
"""
    assert python(LAZY + code) == "3\n"


def test_a_command_can_outlive_its_files(tmp_path: Path) -> None:
    code = """
def main():
    from pathlib import Path
    from orchestrator.cli.commands.system import installation
    load_pending()
    sys.meta_path.clear()
    installation.output.line(str(list(Path(sys.argv[1]).glob("*"))))
main()
"""
    assert python(LAZY + code, str(tmp_path)) == "[]\n"


def test_child_processes_import_as_usual() -> None:
    code = "import subprocess\nsubprocess.run([sys.executable, '-c', 'import sys; print(sys.get_lazy_imports())'])"
    assert python(LAZY + code) == "normal\n"


def test_no_module_of_the_client_imports_at_its_top_for_a_side_effect() -> None:
    """Such an import would never happen."""
    files = [*(ROOT / "orchestrator").rglob("*.py"), *(ROOT / "proto/swarm").rglob("*.py")]
    unused = re.compile(r"^(import|from) .*noqa:.*F401", re.MULTILINE)
    assert [
        file for file in files if ROOT / "orchestrator/core" not in file.parents and unused.search(file.read_text())
    ] == []


@pytest.mark.slow
def test_every_command_loads_in_a_fresh_process() -> None:
    """The order of imports depends on the command. Afterwards, each name that its modules import must resolve."""
    code = """
import os
from orchestrator.cli.command_table import COMMANDS, GROUPS
from orchestrator.cli.main import run

lines = {entry.target.partition(":")[0]: [name] for name, entry in COMMANDS.items()}
for group, made in GROUPS.items():
    lines |= {entry.target.partition(":")[0]: [group, name] for name, entry in made.commands.items()}
for words in lines.values():
    if os.fork() == 0:
        assert run([*words, "--help"]) == 0
        for name, module in list(sys.modules.items()):
            if name.startswith(("orchestrator.", "swarm.")):
                for key in list(vars(module)):
                    getattr(module, key)
        os._exit(0)
    assert os.wait()[1] == 0, words
"""
    python(LAZY + code)
