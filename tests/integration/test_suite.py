"""The runner behind `./dev test`, with a real pytest."""

from tests.suite import stages, summary


def test_all_stages_run_despite_failures_and_the_summary_names_these(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    bodies = {"behind": "assert False", "crashes": "import os; os._exit(9)", "passes": "pass"}
    for name, body in bodies.items():
        (tmp_path / f"test_{name}.py").write_text(f"def test_it(): {body}")
    chosen = [stages.Stage(name, [f"test_{name}.py"], background=name == "behind") for name in bodies]
    monkeypatch.setattr(stages, "IDLY", ())  # other tests leave no CPU time over

    codes = stages.run(chosen, [], tmp_path)

    assert codes == {"behind": 1, "crashes": 9, "passes": 0}
    *_, behind, crashes, passes, failed, verdict = summary.lines(codes, tmp_path, 90)
    assert "1 failed" in behind and crashes.endswith("pytest exited with 9") and passes.endswith("1 passed")
    assert failed == "FAILED test_behind.py::test_it"
    assert verdict.startswith("Failed in 1.5 minutes")


def test_a_run_without_any_test_does_not_pass():
    assert summary.passed({"fast": 0, "cluster": 5})
    assert not summary.passed({"fast": 5, "cluster": 5})
