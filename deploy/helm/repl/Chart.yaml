apiVersion: v2
name: repl
description: A Raft-replicated publish/subscribe broker for web applications, over Server-Sent Events
version: 0.11.0
appVersion: 0.11.0
# The pods' preStop hook uses `sleep`.
kubeVersion: ">=1.30.0-0"
