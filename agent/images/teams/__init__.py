"""Keeps the images of teams apart, although a node stores all layers together and finds them by their digests.

Knowing a digest gives a team nothing. It gets a stored layer only through an image whose name it may use, or by delivering
the layer's bytes. So no member can put a name on the files of others, and the managers need to judge only names.

`access` applies this to stored images, and `agent.images.incoming` to registries. An image that came with a team's own
credentials is closed to other teams until its registry accepts them too.
"""
