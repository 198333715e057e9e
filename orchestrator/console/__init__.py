"""The web pages that show and change the swarm, for `swarmctl dashboard` and for the permanent console.

The pages call the managers like every other client, with their user's certificate.

* `guard`: who may send requests to the dashboard; `access/`: the process and the logins of the console
* `site`: answers the requests of one user
* `contents`: which page is at which path; `paths`: the links to them
* `rights`: what the pages offer to a user
* `reading`, `inventory`, `people`, `usage`, `traffic`: ask the managers; `cache` keeps what is too slow to wait for
* `pages/`: the pages; `layout`: the frame around them
* `dashboards/`: the dashboards from Prometheus
* `markup`: builds HTML and escapes all text
* `health`, `curve`, `chart`: badges, the health history of a service, and line charts
* `log_search`: which lines the page of logs asks for, and their download
* `changes/`: what users can change, after a confirmation; `answers` serves the confirmations
* `live`: sends the changed parts of a page, or new lines, to the browser
* `shell`: connects the browser's terminal to a task
* `compression`: compresses responses
"""
