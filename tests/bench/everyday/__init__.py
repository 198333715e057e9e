"""`./dev bench --everyday [GROUP…] [--percent N]`: everyday operations, against us and against Docker 26.

* `sides`: the two swarms. `inputs`: the images and Compose files that both get.
* `rows`: how one operation is measured. `table`: the groups of rows, and the report.
* `containers`, `images`, `swarm`, `network` and `growth`: the rows.
"""
