"""The runner behind `./dev test`: its shards, and whole runs in a small repository with a real pytest."""

import fnmatch
import os
import re
import subprocess
import sys
from collections import Counter

import pytest

from tests import GIT, ROOT
from tests.suite import changes, stages
from tests.suite.plugin import GATE
from tests.suite.shards import NOT_EXTENDED, SHARDS, shard_of

TESTS = """
import os, pytest

def test_fast(): pass

@pytest.mark.parametrize("seed", range(2))
def test_seeded(seed): pass

@pytest.mark.slow
@pytest.mark.essential
@pytest.mark.parametrize("case", "ab")
def test_essential(case): pass

@pytest.mark.slow
def test_flaky(): assert "BREAK" not in os.environ
"""
CASES = """
import pytest

five = pytest.mark.parametrize("seed", range(5))

@five
def test_short(seed): pass

@five
@pytest.mark.slow
def test_long(seed): pass

@five
@pytest.mark.slow
@pytest.mark.essential(cases=2)
def test_essential(seed): pass

@pytest.mark.slow
@pytest.mark.root
def test_as_root(): pass
"""


@pytest.fixture(scope="module")
def tracked():
    return subprocess.check_output([*GIT, "ls-files", "-co", "--exclude-standard"], cwd=ROOT, text=True).split("\n")


def test_every_test_file_has_a_shard_and_every_pattern_a_file(tracked):
    files = [path for path in tracked if re.fullmatch(r"tests/(?!machines/)(.*/)?test_\w+\.py", path)]
    assert [path for path in files if not shard_of(path)] == []
    assert {shard_of(path) for path in files} == set(SHARDS) and len({shard.name for shard in SHARDS}) == len(SHARDS)
    for shard in SHARDS:
        for pattern in (f"tests/{each}" for each in shard.tests.split()):
            assert fnmatch.filter(tracked, pattern), f"{pattern} of the shard {shard.name} matches no file"
    assert [each for each in NOT_EXTENDED if not fnmatch.filter(tracked, f"tests/{each}")] == []


@pytest.mark.slow
def test_every_test_is_in_the_gate_or_in_exactly_one_shard(monkeypatch):
    def collected(*arguments):
        command = [sys.executable, "-m", "pytest", "--collect-only", *arguments]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        assert done.returncode in (pytest.ExitCode.OK, pytest.ExitCode.NO_TESTS_COLLECTED), done.stdout
        return Counter(line for line in done.stdout.splitlines() if line.startswith("tests/") and "::" in line)

    monkeypatch.chdir(ROOT)
    found = Counter()
    for part in (GATE, *(shard.name for shard in SHARDS)):
        for stage in stages.stages_of(part):
            found += collected(*stage.options)
    assert found == collected("--ignore=tests/machines") and set(found.values()) == {1}


@pytest.mark.slow
@pytest.mark.essential
def test_every_directory_of_the_product_has_its_shards(tracked):
    patterns = [*changes.FOUNDATIONS.split(), *(each for area in changes.AREAS for each in changes.patterns_of(area))]
    assert [pattern for pattern in patterns if not fnmatch.filter(tracked, pattern)] == []
    modules = [path for path in tracked if path.startswith(changes.PRODUCT) and not path.endswith("/__init__.py")]
    covered = {path for pattern in patterns for path in fnmatch.filter(modules, pattern)}
    assert [path for path in modules if path not in covered] == []
    named = " ".join([changes.ALWAYS, *changes.AREAS.values(), *changes.SUBJECTS.values()])
    assert set(named.split()) == {shard.name for shard in SHARDS}


def touched(*paths):
    return {shard.name for shard in changes.touched_by(paths)}.difference(changes.ALWAYS.split())


def test_a_change_of_the_product_touches_the_shards_of_its_directory_and_its_subject():
    commands = {"like-docker", "services", "operations"}
    assert changes.touched_by([]) == []
    assert touched("orchestrator/cli/formatting/new.py") == commands
    assert touched("orchestrator/cli/commands/volume/new.py", "agent/proxy/sites.py") == {
        *commands,
        "volumes",
        "https",
        "figures",
    }
    for path in ("proto/swarm/basics/errors.py", "agent/new/volumes.py"):
        assert changes.touched_by([path]) == list(SHARDS)


@pytest.mark.slow
def test_a_helper_or_a_page_touches_the_shards_whose_tests_use_it():
    assert touched("tests/cluster/test_new.py") == {"services"}
    assert touched("tests/support/like_docker/scene.py") == {"like-docker"}
    assert touched("tests/support/simulations/raft/world.py") == {"raft"}
    assert touched("tests/support/lab.py") >= touched("tests/cluster/conftest.py") >= {"services", "servers", "https"}
    assert touched("docs/internals/decisions.md") == set()
    assert touched("docs/reference/docker.md") >= {"like-docker", "containers"}
    assert touched("docs/guides/going-live.md") >= {"servers-live", "guides", "guides-data"}
    assert changes.touched_by(["pyproject.toml"]) == list(SHARDS)


@pytest.fixture
def dev_test(tmp_path):
    """Runs the runner in a repository with one commit. Returns its exit code and its output."""
    files = {
        ".gitignore": "build\n.pytest_cache\n__pycache__",
        "pytest.ini": "[pytest]\naddopts = -p xdist.plugin\nmarkers =\n slow\n essential\n root",
        "tests/unit/test_some.py": TESTS,
        "tests/simulation/test_crash.py": "import os, pytest\n@pytest.mark.slow\ndef test_it(): os._exit(9)",
    }
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    script = "git init -qb main && git add . && git -c user.name=a -c user.email=a@example.com commit -qm first"
    subprocess.run(script, shell=True, cwd=tmp_path, check=True)

    def run(*arguments, prefix=(), **variables):
        variables |= {"PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "SWARM_TEST_WORKERS": "0"}
        command = [*prefix, sys.executable, "-m", "tests.suite", *arguments]
        done = subprocess.run(
            command, cwd=tmp_path, env=os.environ | variables, capture_output=True, text=True, check=False
        )
        return done.returncode, done.stdout + done.stderr

    return run


@pytest.mark.root
@pytest.mark.slow
def test_a_run_resumes_on_the_same_files_and_lists_flaky_tests(dev_test, tmp_path):
    code, said = dev_test("--shard=unit", BREAK="1")
    assert code == 1 and "\nFAILED tests/unit/test_some.py::test_flaky\n" in said
    assert re.search(r"\nunit +\d+\.\d +\d+\.\d  1 failed, 2 passed, pytest exited with 1\n", said)

    code, said = dev_test("--shard=unit")
    assert (
        code == 0 and re.search(r"\nunit .*  1 passed\n", said) and "FLAKY tests/unit/test_some.py::test_flaky" in said
    )
    assert "Stage" not in dev_test("--shard=unit")[1]
    assert re.search("unit +passed\nintegration +to run", dev_test("--list")[1])

    (tmp_path / "new.py").touch()
    said = dev_test("--changed", "--list")[1]
    assert "passed" not in said and "FLAKY" not in said and "servers" in said


@pytest.mark.root
@pytest.mark.slow
def test_later_stages_run_after_a_crash(dev_test):
    code, said = dev_test("--shard=simulation", "--shard=unit")
    assert code == 1 and re.search(r"\nsimulation .* pytest exited with 9\nunit .*  3 passed\n", said)


@pytest.mark.root
@pytest.mark.slow
def test_a_selection_of_tests_does_not_count_for_the_whole_part(dev_test):
    assert dev_test("--quick", "-k", "nothing")[0] == 1
    assert dev_test("--shard=unit", "-k", "seeded")[0] == 0
    assert re.search(r"\nunit .*  2 passed\n", dev_test("--shard=unit")[1])


@pytest.mark.slow
def test_the_gate_has_the_first_cases_and_quick_no_slow_test(dev_test):
    def ran(*arguments):
        return re.findall(r"test_some.py::test_(\S+) PASSED", dev_test(*arguments, "-v", "tests/unit")[1])

    assert ran() == ["fast", "seeded[0]", "essential[a]"]
    assert ran("--quick") == ["fast", "seeded[0]"]


@pytest.mark.slow
def test_a_marker_gives_the_gate_more_cases_and_the_extended_part_has_the_next_ones(dev_test, tmp_path):
    (tmp_path / "tests/simulation/test_cases.py").write_text(CASES)

    def ran(*arguments):
        said = dev_test(*arguments, "-v", "tests/simulation/test_cases.py", "tests/unit")[1]
        return re.findall(r"::test_(\S+) PASSED", said)

    assert ran("-k", "test_cases") == ["short[0]", "essential[0]", "essential[1]"]
    assert ran("--extended") == ["short[1]", "short[2]", "long[0]", "seeded[1]", "flaky"]


@pytest.mark.root
@pytest.mark.slow
def test_without_the_rights_for_a_lab_the_rest_runs_and_the_last_line_says_so(dev_test):
    limited = "setpriv", "--bounding-set=-net_admin"
    code, said = dev_test("tests/unit", prefix=limited)
    assert code == 0 and "3 passed" in said
    assert said.endswith("and the stage gate/cluster; they need CAP_NET_ADMIN, which root lacks here\n")
    assert re.search("gate +to run", dev_test("--list")[1])
    assert dev_test("--shard=gate", prefix=limited)[0] == 2
    assert (
        subprocess.run([*limited, sys.executable, "-m", "tests.support.rights"], cwd=ROOT, check=False).returncode == 1
    )
