# A cluster on one machine: a load balancer and three servers.
#
#   docker compose -f packaging/compose.yaml up --build
#   printf 'set color 0 0 4\r\nblue\r\n' | nc -q1 127.0.0.1 5002
#   docker compose -f packaging/compose.yaml exec lb-1 store status
#
# The dashboard is at http://127.0.0.1:5080. One host is a single point of failure: this is for
# trying and testing.
name: store

x-node: &node
  image: store
  restart: on-failure
  stop_grace_period: 15s
  # Without capabilities, it could not leave root behind by itself.
  user: "65532:65532"
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

# Each option of a node is a variable, too.
x-options: &options
  STORE_DIR: /data
  STORE_FOREGROUND: "true"

x-server: &server
  <<: *node
  # lb-1 builds the image. The one of this name in a registry is not ours.
  pull_policy: never
  depends_on: [lb-1]
  command: addsrv --join lb-1 --idle-when-removed

services:
  lb-1:
    <<: *node
    build:
      context: ..
      dockerfile: packaging/Containerfile
    pull_policy: build
    # Servers remember this address, so it must not change.
    networks: {default: {ipv4_address: 10.213.5.2}}
    command: addlb --expect 3 --http 5080
    environment: {<<: *options, STORE_NAME: lb-1, STORE_CIP: lb-1, STORE_SIP: lb-1}
    ports: ["127.0.0.1:5002:5002", "127.0.0.1:5080:5080"]
    volumes: ["key:/key", "lb-1:/data"]
  srv-1:
    <<: *server
    environment: {<<: *options, STORE_NAME: srv-1, STORE_CIP: srv-1, STORE_SIP: srv-1}
    volumes: ["key:/key", "srv-1:/data"]
  srv-2:
    <<: *server
    environment: {<<: *options, STORE_NAME: srv-2, STORE_CIP: srv-2, STORE_SIP: srv-2}
    volumes: ["key:/key", "srv-2:/data"]
  srv-3:
    <<: *server
    environment: {<<: *options, STORE_NAME: srv-3, STORE_CIP: srv-3, STORE_SIP: srv-3}
    volumes: ["key:/key", "srv-3:/data"]

networks:
  default:
    ipam: {config: [{subnet: 10.213.5.0/24}]}

volumes: {key: , lb-1: , srv-1: , srv-2: , srv-3: }
