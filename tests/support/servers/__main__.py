"""Builds the images of the test servers. `./dev test` does that beside the tests that come before theirs."""

from concurrent.futures import ThreadPoolExecutor

from tests.support.servers import images

with ThreadPoolExecutor(3) as pool:
    builds = [pool.submit(images.laptop)]
    builds += [pool.submit(image, suite) for image in (images.installed, images.released) for suite in images.PYTHONS]
    for build in builds:
        build.result()
