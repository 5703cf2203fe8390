apiVersion: v2
name: kvnode
description: A ring of kvnode, a strongly consistent, transactional key-value store
type: application
version: 0.10.0
appVersion: 0.10.0
kubeVersion: ">=1.30.0-0"
