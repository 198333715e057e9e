# Replaces Docker Hub's images with the image `examples`, which `./dev examples` builds.
services:
  web:
    build:
      dockerfile_inline: |
        FROM examples
        COPY app.py /
        CMD ["python3", "/app.py"]
  db:
    image: examples
    command: postgres-server
    user: postgres
