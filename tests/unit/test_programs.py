"""Fetching the programs that tests need."""

from tests.support import programs


def test_a_fetch_adds_nothing_to_the_output_that_a_test_captures(monkeypatch, tmp_path, capsys, caplog):
    fetched = []
    monkeypatch.setattr(programs, "CACHE", tmp_path)
    monkeypatch.setattr(programs, "_fetch", fetched.append)

    programs.directory("monitoring")

    assert fetched == ["monitoring"]
    assert capsys.readouterr() == ("", "")
    assert caplog.messages == [f'Fetching the programs "monitoring" into {tmp_path}']
