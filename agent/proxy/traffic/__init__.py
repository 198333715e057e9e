"""What the proxy's clients get: status classes, latency and the access log. HAProxy sees each request, and Python only sums.

* `counters`: the lines that make HAProxy count, and how to read the result
* `meter`: polls the counters, and keeps totals for Prometheus and the last minutes for managers
* `access_log`: the lines that make HAProxy log, and the files that keep the log
"""
