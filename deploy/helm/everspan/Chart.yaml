apiVersion: v2
name: everspan
description: A durable-execution server that speaks the Temporal API, as one node or a cluster
type: application
version: 0.8.0
appVersion: "0.8.0"
# Pods are numbered from 1 (1.31), and a pause before the stop needs no shell (1.30).
kubeVersion: ">=1.31.0-0"
keywords: [workflow, durable-execution, temporal]
