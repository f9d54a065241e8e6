# The simplest application: it has one network, and runs on managers.
x-common: &common
  image: application
  restart: always
  networks: [shop]
  volumes: [".:/app"]

services:
  web:
    <<: *common
    image: shop-web
    command: nginx -c /app/nginx.conf
    stop_signal: SIGQUIT
    labels:
      overlay.service: site
      overlay.publish: 8080:80
      overlay.volumes: per-host
  db:
    <<: *common
    command: bash /app/database.sh
    user: postgres
    stop_signal: SIGINT
    volumes: [".:/app", "data:/var/lib/postgresql"]
    labels:
      overlay.service: database
  writer:
    <<: *common
    command: bash /app/writer.sh shop database
    labels:
      overlay.volumes: per-host

networks:
  shop:
    external: true

volumes:
  data:
