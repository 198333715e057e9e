"""Builds the images that `./dev test` needs, or with --all those of all cluster tests."""

import sys
from concurrent.futures import ThreadPoolExecutor

from tests.support import examples
from tests.support.servers import images

kinds = [images.installed, images.released] if "--all" in sys.argv else [images.bare]
with ThreadPoolExecutor(3) as pool:
    builds = [pool.submit(image, suite) for image in kinds for suite in images.PYTHONS]
    builds += [pool.submit(images.installed, "bookworm"), pool.submit(images.laptop), pool.submit(examples.base_image)]
    for build in builds:
        build.result()
