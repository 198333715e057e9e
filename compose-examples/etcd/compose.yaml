services:
  etcd:
    build: .
    hostname: etcd{{.Task.Slot}}
    environment:
      ETCD_NAME: etcd{{.Task.Slot}}
      ETCD_DATA_DIR: /var/lib/etcd/data
      ETCD_INITIAL_CLUSTER: etcd1=http://etcd1:2380,etcd2=http://etcd2:2380,etcd3=http://etcd3:2380
      ETCD_INITIAL_ADVERTISE_PEER_URLS: http://etcd{{.Task.Slot}}:2380
      ETCD_ADVERTISE_CLIENT_URLS: http://etcd{{.Task.Slot}}:2379
      ETCD_LISTEN_PEER_URLS: http://0.0.0.0:2380
      ETCD_LISTEN_CLIENT_URLS: http://0.0.0.0:2379
    init: true
    volumes: ["data:/var/lib/etcd"]
    # It passes only while this member is part of a working majority. A health check would restart the member when it fails.
    x-readiness: {command: etcdctl endpoint health, interval: 2s}
    x-start-timeout: 2m
    deploy:
      replicas: 3
      labels:
        swarm.quorum: etcd

volumes:
  data:
    name: "{{.Service.Name}}-{{.Task.Slot}}"
