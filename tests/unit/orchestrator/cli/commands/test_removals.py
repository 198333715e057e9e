"""The `--…-rm` flags of other objects than services."""

from tests.support.cli.releases import Swarm, swarm

__all__ = ["swarm"]


def test_a_removal_that_matches_nothing_shows_what_would(swarm: Swarm) -> None:
    swarm.run("team create --port 8000-8010 shop")
    for command in ("node update m1", "swarm update", "team update shop"):
        swarm.run(f"{command} --label-add a=b")
        assert "Warning: --label-rm a=b matches nothing; did you mean --label-rm a?" in swarm.run(
            f"{command} --label-rm a=b"
        )
        assert "Warning" not in swarm.run(f"{command} --label-rm a")
    for flag in ("--allow-from", "--proxy-trusted"):
        swarm.run(f"swarm update {flag} 192.0.2.0/24")
        assert "matches nothing; it takes 192.0.2.0/24" in swarm.run(f"swarm update {flag}-rm 198.51.100.1")
        for open_part in ("192.0.2.1", "192.0.0.0/16"):
            assert "192.0.2.0/24 overlaps" in " ".join(swarm.run(f"swarm update {flag}-rm {open_part}", code=3).split())
        assert "Warning" not in swarm.run(f"swarm update {flag}-rm 192.0.2.0/24")
    assert "it takes 8000-8010" in swarm.run("team update shop --port-rm 8000", code=3)
