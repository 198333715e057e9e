"""`commit --change` and `import --change`."""

import pytest
from swarm.basics.errors import InvalidArgument

from agent.images.build.dockerfile.changes import apply_changes


def test_changes_see_the_configuration_and_keep_the_rest() -> None:
    config = {"Env": ["A=1"], "Cmd": ["sh"], "Hostname": "h", "Labels": None}
    changed = apply_changes(config, ["env B=$A\nLABEL a=b", 'ENTRYPOINT ["e"]', "WORKDIR w"])
    assert changed == {
        "Env": ["A=1", "B=1"],
        "Entrypoint": ["e"],
        "Hostname": "h",
        "Labels": {"a": "b"},
        "WorkingDir": "/w",
    }
    assert config["Env"] == ["A=1"]


@pytest.mark.parametrize("change", ["RUN true", "COPY a b", "FROM a", "ARG A"])
def test_changes_only_set_the_configuration(change: str) -> None:
    with pytest.raises(InvalidArgument, match=r"--change:2: \w+ is not a valid change command"):
        apply_changes({}, ["USER a", change])
