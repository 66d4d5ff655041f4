apiVersion: v2
name: violet
description: A replicated, Dynamo-style key-value store over UDP
type: application
version: 0.9.0
appVersion: "0.9.0"
# The image has no shell, so the preStop hook needs the kubelet's own sleep action.
kubeVersion: ">=1.30.0-0"
keywords: [database, key-value, udp]
