"""The refusals advise what the guide does."""

import re

from swarm.rules.upgrade_routes import STOP_DAEMONS

from tests import ROOT


def test_the_advice_stops_the_daemons_with_the_commands_of_the_guide() -> None:
    """tests/cluster/servers runs those."""
    guide = (ROOT / "docs/guides/upgrading.md").read_text()
    (block,) = re.findall(r"```\s+(systemctl stop swarmd.*?)\s+```", guide, re.DOTALL)
    assert re.findall(r"`(.*?)`", STOP_DAEMONS) == [line.strip() for line in block.splitlines()]
