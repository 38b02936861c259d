apiVersion: v2
name: ringd
description: A replicated key-value store with etcd's APIs
type: application
version: 0.6.0
appVersion: 0.6.0
