"""The dashboards from Prometheus. The managers define their panels, and decide what each user sees of them.

* `reading`: asks the managers
* `page`: draws the response; `exported`: its section about a service's own metrics
"""
