"""Builds the images of the test servers. `./dev test` does that beside the tests that come before theirs."""

from concurrent.futures import ThreadPoolExecutor

from tests.support.servers import images

with ThreadPoolExecutor(3) as pool:
    for build in [pool.submit(images.laptop), *(pool.submit(images.released, suite) for suite in images.PYTHONS)]:
        build.result()
