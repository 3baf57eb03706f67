apiVersion: v2
name: quorate
description: A replicated key/value store with locks, watches and etcd's API
version: 0.8.0
appVersion: 0.8.0
kubeVersion: ">=1.31.0-0"
