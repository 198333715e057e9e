"""Serves the dashboards of `orchestrator.monitoring.panels` from the swarm's own Prometheus.

Prometheus knows no users. So callers only name a dashboard, and never send a query.

* `scope`: what a request is about, within what its caller sees
* `prometheus`: asks Prometheus, through the agent of its node
* `gaps`: finds the times at which a chart would lack the part of a lost host
* `lines`: chooses the lines of a chart that has too many
* `results`: turns Prometheus's results into panels
* `queries`: runs the queries of one dashboard within a deadline
* `exported/`: the charts of the metrics that a service exports
* `reading`: connects them
"""
