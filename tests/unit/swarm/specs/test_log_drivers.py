"""Options of log drivers: which driver knows which, and how much of the output a node keeps."""

import pytest
from swarm.basics.errors import InvalidArgument
from swarm.specs.containers.log_drivers import (
    DEFAULT_SIZE,
    OPTIONS,
    attributes,
    compresses,
    details,
    file_count,
    file_limit,
    server_address,
)
from swarm.specs.services import check_service_spec, new_spec
from swarm.specs.syntax.setting import SettingContext
from swarm.v1 import types_pb2 as types


def check(driver: str, *options: str) -> None:
    check_service_spec(new_spec("nginx:1", (), {"log-driver": driver, "log-opt": options}, SettingContext()))


@pytest.mark.parametrize(
    ("driver", "options"),
    [
        ("json-file", ["max-size=10m", "max-file=3"]),
        ("json-file", ["compress=true", "tag={{.Name}}", "labels=team", "env=ZONE", "mode=non-blocking"]),
        ("local", ["compress=false", "mode=blocking", "labels-regex=^com[.]", "env-regex=(?i)zone"]),
        ("local", ["mode=non-blocking", "max-buffer-size=4m"]),
        ("none", []),
        ("syslog", ["syslog-address=tcp+tls://logs.corp:6514", "syslog-format=rfc5424", "syslog-facility=local7"]),
        ("syslog", ["syslog-address=unixgram:///dev/log", "tag={{.Name}}/{{.Task.Slot}}"]),
        ("fluentd", ["fluentd-address=logs.corp:24224", "fluentd-async=true", "labels=zone", "cache-max-size=1g"]),
        ("journald", ["tag={{.ImageName}}", "env=VERSION"]),
    ],
)
def test_options_that_drivers_know(driver: str, options: list[str]) -> None:
    check(driver, *options)


@pytest.mark.parametrize(
    ("driver", "options", "complaint"),
    [
        ("splunk", [], "'splunk' is not a log driver; use one of json-file, local, none, syslog, journald, fluentd"),
        ("local", ["max-sise=1m"], "does not know 'max-sise'; its options are max-size, max-file"),
        ("none", ["tag=x"], "does not know 'tag'; it has no options"),
        ("json-file", ["max-size=big"], "max-size 'big' is not a size"),
        ("json-file", ["max-file=0"], "must be at least 1"),
        ("json-file", ["compress=gzip"], "neither true nor false"),
        ("json-file", ["mode=fast"], "write blocking or non-blocking"),
        ("json-file", ["max-buffer-size=4m"], "only supported with mode=non-blocking"),
        ("json-file", ["mode=non-blocking", "max-buffer-size=-1"], "is not a size"),
        ("json-file", ["labels-regex=(a"], "is not a regular expression"),
        ("fluentd", ["env-regex=((a{99}){9}.{999})" + r"\pL{999}"], "is not a regular expression"),
        ("syslog", ["syslog-address=http://x"], "write udp://HOST:PORT"),
        ("syslog", ["syslog-facility=mine"], "is not a facility"),
        ("journald", ["tag={{.Nonsense}}"], "is not a placeholder"),
        ("fluentd", ["mode=blocking"], "write non-blocking"),
    ],
)
def test_options_that_are_refused_say_what_there_is(driver: str, options: list[str], complaint: str) -> None:
    with pytest.raises(InvalidArgument) as refused:
        check(driver, *options)
    assert complaint in str(refused.value)


def test_a_node_keeps_as_much_as_the_files_of_a_driver_may_take() -> None:
    assert file_limit(types.LogDriver()) == DEFAULT_SIZE
    assert file_limit(types.LogDriver(name="json-file", options={"max-size": "10m", "max-file": "3"})) == 30 << 20
    assert file_limit(types.LogDriver(name="syslog", options={"cache-max-size": "1m"})) == 1 << 20
    assert [name for name in OPTIONS if file_limit(types.LogDriver(name=name)) == 0] == ["none"]


@pytest.mark.parametrize(("options", "count"), [({}, 4), ({"max-file": "1"}, 4), ({"cache-max-file": "3"}, 3)])
def test_a_log_always_has_several_files(options: dict[str, str], count: int) -> None:
    assert file_count(types.LogDriver(options=options)) == count


def test_only_the_driver_local_compresses_by_default() -> None:
    assert [name for name in OPTIONS if compresses(types.LogDriver(name=name))] == ["local"]
    assert compresses(types.LogDriver(options={"compress": "true"}))
    assert not compresses(types.LogDriver(name="local", options={"compress": "false"}))


def test_regular_expressions_are_searched_in_the_keys() -> None:
    options = {"labels": "team", "labels-regex": "example", "env-regex": "^Z"}
    labels = {"team": "a", "com.example.tier": "b", "other": "example"}
    assert attributes(options, labels, ["ZONE=1", "SIZE=Z"]) == {"team": "a", "com.example.tier": "b", "ZONE": "1"}
    assert attributes({"env-regex": ""}, labels, ["TOKEN=1"]) == {}


def test_details_are_what_the_options_select() -> None:
    options = {"labels": "team,missing", "env": "ZONE", "tag": "{{.Name}}"}
    shown = details(options, {"team": "a,b c", "other": "x"}, ["ZONE=1", "TOKEN=2"], {".Name": "web"})
    assert shown == "ZONE=1,tag=web,team=a%2Cb+c"
    assert details({}, {"team": "a"}, ["ZONE=1"], {}) == ""


def test_a_server_keeps_its_sharp_s() -> None:
    assert server_address("tcp://straße.example:514", ["tcp"], "") == ("tcp", "xn--strae-oqa.example", 514)
