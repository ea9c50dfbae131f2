# Spectral's recommended style rules for OpenAPI. scripts/openapi/lint runs it.
extends: [[spectral:oas, recommended]]
