"""Charts the metrics that a service exports, without any settings.

Names, labels and help texts come from the service, and are not trusted. They enter queries only through `model.quoted`.

* `catalogue`: which metrics there are, of which types, and which of them a search finds
* `charts`: the queries and the unit of one metric
* `reading`: asks Prometheus for one page of them, within a budget
"""
