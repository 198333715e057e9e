"""What managers do about wrong clocks.

* `stored_times`: the leader moves stored times back if they lie in the future.
* `agreement`: a leader hands over if a majority of the managers has another time.
* `certificate`: a manager replaces its own certificate if that is not valid yet.

The leader's work also restarts if its clock is set (`manager.leadership`). So no loop needs a rule of its own for wrong clocks.

A host cannot tell whether its clock was ahead before, or is behind now. So each step here must be harmless in both cases.
"""
