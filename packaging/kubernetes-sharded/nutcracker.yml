# docs/reference/proxies.md explains each setting. A change of `hash`, `hash_tag`, or the names or weights in
# `servers` changes the owners of keys: make it in both pools, and run `store rebalance`.
memcached:
  listen: 0.0.0.0:11211
  hash: md5
  hash_tag: "{}"
  distribution: ketama
  auto_eject_hosts: false
  timeout: 5000
  server_connections: 1
  servers:
    - store-lb.store-a:5002:1 a
    - store-lb.store-b:5002:1 b
    - store-lb.store-c:5002:1 c
# Apply refusals.txt to each cluster before clients use this pool.
redis:
  listen: 0.0.0.0:6379
  redis: true
  hash: md5
  hash_tag: "{}"
  distribution: ketama
  auto_eject_hosts: false
  timeout: 5000
  server_connections: 1
  servers:
    - store-lb.store-a:5002:1 a
    - store-lb.store-b:5002:1 b
    - store-lb.store-c:5002:1 c
