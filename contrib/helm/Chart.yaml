apiVersion: v2
name: quorate
description: A replicated key/value store with locks, watches and etcd's API
version: 0.9.0
appVersion: 0.9.0
kubeVersion: ">=1.31.0-0"
