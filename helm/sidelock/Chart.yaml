# `version` is the version of the chart, `appVersion` that of the image.
apiVersion: v2
name: sidelock
type: application
version: 0.7.0
appVersion: 0.7.0
description: Distributed locks for any service, in any language, over http://localhost:5625
home: https://sidelock.dev
# Native sidecars (init containers with restartPolicy Always) are on by default since 1.29.
kubeVersion: '>=1.29.0-0'
keywords: [lock, lease, semaphore, leader-election, raft, sidecar]
