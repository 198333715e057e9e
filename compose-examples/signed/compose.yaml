# A stack needs no setting for signatures: the swarm's trust rules cover it.
services:
  app:
    image: ${REGISTRY:?name your registry}/shop/app:${VERSION:-1}
    command: [/bin/sleep, 1d]
    stop_grace_period: 100ms
