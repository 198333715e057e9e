"""The seeds that have found a fault of the product, each with that fault. The shard plays them all.

A change of the play's random choices gives a seed another history, so most of these faults also have a test of their own.
"""

KEPT_SEEDS = {
    1: "a rollback that changed nothing waited for the other operator's update, and failed with it",
    3: "a superseded deployment did not name the other operator",
    7: "after a release's rollback had kept a mistyped constraint, `update || rollback` did not remove it",
    13: "the same for a service that the release had not changed yet",
    31: "`update || rollback` undid the other operator's earlier, unfinished update",
    53: "`update || rollback` rolled the other operator's bad image out as a rollback, which nothing undoes",
    65: "after a superseded release, an automatic rollback lost later updates and a rotated secret",
    71: "an automatic rollback brought back an image that the operators had rolled back",
    78: "new workers that all found a node at once replaced the good ones without being watched",
    92: "an overtaken `secret rotate` did not name the other operator",
    97: "`deploy || rollback` undid a release that the other operator had just begun",
    160: "`update || rollback` answered that the service had gone back already, and kept the mistyped constraint",
    169: "`secret rotate` exited with 4 because of an image that it had not set",
    412: "`secret rotate` exited with 0 at once, because a deployment had begun to roll out its content",
    2022: "a rollback that changed nothing waited for a paused update, and counted as overtaken when that was undone",
    10465: "the bad image of a superseded release stayed, although both operators had rolled back",
}
