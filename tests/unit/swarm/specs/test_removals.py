"""A flag such as `--env-rm` that matches nothing warns, and its advice works."""

import shlex

import pytest
from swarm.basics.errors import FailedPrecondition, SwarmError
from swarm.specs.services import changed_spec, flags, new_spec
from swarm.specs.syntax.setting import SettingContext

# What a service has, and how a user may try to remove it.
MISTAKES = [
    ("env", "DEBUG=1", "DEBUG=1"),
    ("label", "a=b", "a=b"),
    ("container-label", "a=b", "a=b"),
    ("sysctl", "net.core.somaxconn=9", "net.core.somaxconn=9"),
    ("mount", "source=data,target=/srv", "data"),
    ("mount", "source=data,target=/srv", "source=data,target=/srv"),
    ("constraint", "node.role != manager", "node.role"),
    ("placement-pref", "spread=node.labels.zone", "spread=zone"),
    ("secret", "source=key,target=/etc/k", "/etc/k"),
    ("config", "site", "source=site"),
    ("host", "db:10.0.0.1", "db:10.0.0.2"),
    ("device", "/dev/a:/dev/b", "/dev/a"),
    ("device", "nvidia.com/gpu=0", "nvidia.com/gpu=1"),
    ("ulimit", "nofile=10", "nofile=10"),
    ("generic-resource", "gpu=2", "gpu=2"),
    ("depends-on", "db=healthy", "db=healthy"),
    ("avoid", "db=preferred", "db=preferred"),
    ("group", "audio", "Audio"),
    ("dns", "10.0.0.1", "10.0.0.2"),
    ("dns-search", "a.test", "b.test"),
    ("dns-option", "ndots:2", "ndots"),
]


def removed(spec, flag, word):
    warnings = []
    return changed_spec(spec, {f"{flag}-rm": [word]}, SettingContext(warn=warnings.append)), warnings


@pytest.mark.parametrize(("flag", "added", "word"), MISTAKES)
def test_the_warning_ends_with_the_form_that_matches(flag, added, word):
    spec = new_spec("web", (), {flag: [added]}, SettingContext())
    same, (warning,) = removed(spec, flag, word)
    assert same == spec and warning.startswith(f"--{flag}-rm {word} matches nothing; ")
    changed, warnings = removed(spec, flag, shlex.split(warning.removesuffix("?"))[-1])
    assert changed != spec and not warnings


@pytest.mark.parametrize(
    ("flag", "word"),
    [*((flag, word) for flag, _, word in MISTAKES), ("publish", "80"), ("network", "net"), ("domain", "a.test")],
)
def test_a_removal_leaves_a_service_without_such_settings_equal(flag, word):
    spec = new_spec("web", (), {}, SettingContext())
    try:
        same, warnings = removed(spec, flag, word)
    except SwarmError as error:
        assert flag in ("publish", "network", "domain"), error
    else:
        assert same == spec and warnings


def test_each_flag_warns_or_refuses():
    known = {flag for flag, _, _ in MISTAKES} | {"publish", "network", "domain"}
    assert {each.name.removesuffix("-rm") for each in flags(new=False) if each.name.endswith("-rm")} == known


def test_the_warning_picks_the_similar_entry_and_shows_no_values():
    spec = new_spec("web", (), {"env": ["A=secret", "B=secret"]}, SettingContext())
    assert removed(spec, "env", "B=1")[1] == ["--env-rm B=1 matches nothing; did you mean --env-rm B?"]
    assert removed(spec, "env", "C")[1] == ["--env-rm C matches nothing; it takes one of A, B"]
    assert removed(spec, "label", "C")[1] == ["--label-rm C matches nothing; there is nothing to remove"]


def test_a_label_that_has_become_a_route_matches():
    spec = new_spec("web", (), {"label": ["swarm.domain=a.test,port=80"]}, SettingContext())
    changed, warnings = removed(spec, "label", "swarm.domain")
    assert spec.routes and not changed.routes and not warnings


@pytest.mark.parametrize("port", ["11998:53/udp", "53/udp", "8080:80"])
def test_the_advice_for_a_port_works(port):
    spec = new_spec("web", (), {"publish": [port]}, SettingContext())
    with pytest.raises(FailedPrecondition, match=f"write one of {port}$"):
        removed(spec, "publish", "11998:53")
    assert not removed(spec, "publish", port)[0].ports
