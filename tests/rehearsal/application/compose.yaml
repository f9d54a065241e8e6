x-common: &common
  image: shop
  restart: always
  networks: [shop]
  volumes: [".:/shop"]
  environment:
    PATH: /usr/lib/postgresql/15/bin:/usr/sbin:/usr/bin
    PGUSER: postgres

services:
  web:
    <<: *common
    command: nginx -c /shop/nginx.conf
    stop_signal: SIGQUIT
    labels:
      overlay.service: site
      overlay.publish: 8080:80
  db:
    <<: *common
    command: bash /shop/database.sh
    user: postgres
    stop_signal: SIGINT
    volumes: [".:/shop", "data:/var/lib/postgresql"]
    labels:
      overlay.service: database
  writer:
    <<: *common
    command: bash /shop/writer.sh

networks:
  shop:
    external: true

volumes:
  data:
