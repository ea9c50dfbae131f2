# Redocly's recommended style rules, except one. scripts/openapi/lint runs it.
extends: [recommended]
rules:
  # The server is at localhost on purpose: apps use the sidecar next to them.
  no-server-example.com: off
