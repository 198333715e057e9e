"""Sends images from the user's machine to nodes, without the layers that they have.

    archive    reads the images of an archive from `docker save`
    docker     gets that archive from the user's Docker
    choosing   which of its images and platforms are sent
    upload     sends one image to one node

It needs no privileges and nothing that only Linux has. It imports no commands.
"""
