"""Port mappings, shared volumes and the placeholders that Docker lacks."""

from typing import Any

import pytest
from swarm.basics.errors import InvalidArgument
from swarm.specs.services import check_service_spec, new_spec
from swarm.specs.syntax.setting import SettingContext


@pytest.mark.parametrize(
    ("given", "problem"),
    [
        ({"network": ["name=n,port=80"]}, "write PORT:TARGET"),
        ({"network": ["name=n,port=80:70000"]}, "out of range"),
        ({"network": ["name=n,port=80:81,port=80:82/tcp"]}, "80/tcp is mapped twice"),
        ({"network": ["name=n,port=80:81"], "endpoint-mode": "dnsrr"}, "need a virtual IP"),
        ({"network": ["name=n,task-alias=a b"]}, "must consist of"),
        ({"mount": ["target=/a,volume-shared-as=../b"]}, "must consist of"),
        ({"mount": ["source=data,target=/a,volume-shared-as=b"]}, "is for anonymous volumes"),
        ({"mount": ["target=/a,volume-create-subpath"]}, "needs a subpath"),
        ({"mount": ["source=data-{{.Task.Index}},target=/a"]}, "use .Task.Slot"),
    ],
)
def test_a_setting_that_cannot_work_is_refused(given: dict[str, Any], problem: str) -> None:
    with pytest.raises(InvalidArgument, match=problem):
        check_service_spec(new_spec("web", (), given, SettingContext()))
