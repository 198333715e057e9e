services:
  diary:
    image: ${IMAGE:-examples}
    entrypoint: sh -c 'echo "started on $$NODE" > /diary/$$TASK; cat /diary/*; sleep infinity'
    init: true
    labels: {swarm.database: "true"}  # so that two of its tasks never write at once
    environment:
      NODE: "{{.Node.Hostname}}"
      TASK: "{{.Task.ID}}"
    volumes: ["entries:/diary"]

volumes:
  entries:
    driver: rclone
    driver_opts:
      type: webdav
      webdav-url: ${WEBDAV_URL:?the address of a WebDAV server}
      allow-other: "true"
