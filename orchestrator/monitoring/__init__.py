"""What `swarmctl monitoring` deploys and prints. It calls no manager.

* `rules.yaml`, `dashboards/`: the alert rules, and the dashboards for Grafana
* `settings`: the files for a Prometheus in the swarm or outside
* `stack`: the Compose file
"""
