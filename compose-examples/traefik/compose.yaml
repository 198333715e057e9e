services:
  proxy:
    image: ${TRAEFIK_IMAGE:-traefik:v3}
    command:
      - traefik
      - --entrypoints.web.address=:80
      - --entrypoints.web.http.redirections.entrypoint.to=websecure
      - --entrypoints.websecure.address=:443
      - --entrypoints.websecure.http.tls.certresolver=acme
      - --certificatesresolvers.acme.acme.caserver=https://pebble:14000/dir
      - --certificatesresolvers.acme.acme.cacertificates=/run/secrets/authority # for tests
      - --certificatesresolvers.acme.acme.keytype=EC256
      - --certificatesresolvers.acme.acme.tlschallenge.delay=2 # seconds, until every node of the swarm routes to this task
      - --certificatesresolvers.acme.acme.storage=/certificates/acme.json
      - --providers.swarm.endpoint=unix:///run/swarm-docker/api.sock
      - --providers.swarm.exposedbydefault=false
      - --serverstransport.maxidleconnsperhost=-1 # a connection for each request, so that all replicas get their share
    ports: ["${HTTP_PORT:-80}:80", "${HTTPS_PORT:-443}:443"]
    networks:
      default:
        aliases: [shop.example.com, blog.example.com] # for tests: pebble checks that the names resolve to Traefik
    volumes:
      - /run/swarm-docker:/run/swarm-docker
      - certificates:/certificates
    secrets: [authority] # for tests
    depends_on: [pebble] # for tests
    deploy:
      placement:
        constraints: ["node.hostname == ${NODE:-m1}"] # where the certificates and Docker's API are

  shop: &site
    image: examples
    command: httpd -f -p 80 -h /www
    init: true
    configs:
      - source: shop
        target: /www/index.html
    healthcheck:
      test: wget -qO- http://127.0.0.1/
      interval: 1s
    deploy: &deploy
      replicas: 2
      update_config:
        order: start-first
      labels:
        traefik.enable: "true"
        traefik.swarm.lbswarm: "true" # the virtual IP, which only routes to healthy replicas
        traefik.http.routers.shop.rule: Host(`shop.example.com`)
        traefik.http.services.shop.loadbalancer.server.port: 80

  blog:
    <<: *site
    configs:
      - source: blog
        target: /www/index.html
    deploy:
      <<: *deploy
      labels:
        traefik.enable: "true"
        traefik.swarm.lbswarm: "true"
        traefik.http.routers.blog.rule: Host(`blog.example.com`)
        traefik.http.services.blog.loadbalancer.server.port: 80

  pebble: # for tests
    image: examples
    command: pebble -config /etc/pebble.json
    environment:
      PEBBLE_VA_NOSLEEP: 1
    configs:
      - source: pebble
        target: /etc/pebble.json
    secrets: [authority, authority-key]

configs:
  shop:
    template_driver: golang
    content: |
      The shop, replica {{.Task.Slot}}
  blog:
    template_driver: golang
    content: |
      The blog, replica {{.Task.Slot}}
  pebble: # for tests
    content: |
      {"pebble": {
        "listenAddress": "0.0.0.0:14000",
        "managementListenAddress": "0.0.0.0:15000",
        "certificate": "/run/secrets/authority",
        "privateKey": "/run/secrets/authority-key",
        "httpPort": 80,
        "tlsPort": 443
      }}

secrets: # for tests
  authority:
    file: authority.pem
  authority-key:
    file: authority-key.pem

volumes:
  certificates:
