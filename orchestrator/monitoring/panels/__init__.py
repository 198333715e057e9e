"""The panels of all dashboards, defined once for the console and for Grafana. Pure.

* `model`: what a panel consists of, and how the variables of its queries get their values
* `counting`: queries that count events exactly
* `libraries`: queries for the requests that services count themselves
* `definitions`: the dashboards

After a change, `python -m tests.grafana_dashboards` writes Grafana's files again.
"""
