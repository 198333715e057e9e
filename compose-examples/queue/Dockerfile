FROM debian:13-slim
RUN apt-get update \
    && DEBIAN_FRONTEND=noninteractive apt-get install --yes --no-install-recommends celery python3-redis \
    && rm -rf /var/lib/apt/lists/*
ENV CELERY_APP=tasks
WORKDIR /application
USER nobody
COPY tasks.py .
