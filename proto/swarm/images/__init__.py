"""The formats of images: `documents` has manifests and digests, and `archive` the parts of what `docker save` writes."""
