apiVersion: v2
name: store
description: A replicated, durable replacement for Redis and memcached
type: application
# Both are the version in Cargo.toml.
version: 2.0.0
appVersion: "2.0.0"
# The preStop hook `sleep` needs it.
kubeVersion: ">=1.30.0-0"
keywords: [redis, valkey, memcached, database]
