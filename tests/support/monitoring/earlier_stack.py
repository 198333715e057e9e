"""The monitoring stack that the release with feature level 10 deployed."""

from tests import ROOT

OF_LEVEL_10 = ROOT / "tests/frozen/monitoring-10.yaml.xz"  # with Grafana and an Alertmanager
