"""`swarmctl dashboard`: a web page that shows and changes the swarm.

The command serves the page on this machine only, and talks to the managers like every other command, with the caller's
certificate. Modules:

* `markup`: builds HTML and escapes all text
* `health`, `curve`: the badge of a task, and the health history of a service
* `reading`: asks the managers for what a page shows
* `inventory`: the same for stacks, volumes, secrets, configs and images
* `usage`: resource usage of nodes and tasks
* `traffic`: routes, and the rate, errors and latency of their requests
* `cache`: caches what is too slow for a page to wait for
* `overview`, `service_page`, `node_page`, `inventory_page`, `line_page`, `change_page`: the pages, which are pure functions
* `changes`: what users can change, after a confirmation
* `live`: sends the changed parts of a page to the browser
* `site`: routes requests to pages
* `compression`: compresses responses
* `guard`: who may send requests
"""
