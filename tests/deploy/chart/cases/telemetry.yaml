# The collector of nodes and sidecars. tests/deploy/collector runs processes with these settings.
- name: a sidecar gets the address of its own machine
  values: &agent
    telemetry: {otlpEndpoint: 'http://$(HOST_IP):4318', env: {OTEL_METRIC_EXPORT_INTERVAL: 3600000}, traceUrl: 'https://t.example/{trace_id}'}
    core: {env: [{name: OTEL_RESOURCE_ATTRIBUTES, value: a=b}]}
  of: Deployment/sidelock-injector
  at: spec.template.spec.containers[0].args
  has: --otel=OTEL_EXPORTER_OTLP_ENDPOINT=http://$$(HOST_IP):4318
- {name: numbers keep their digits, values: *agent, of: StatefulSet/sidelock-core, at: 'spec.template.spec.containers[0].env[name=OTEL_METRIC_EXPORT_INTERVAL].value', is: "3600000"}
- {name: core.env replaces a variable, values: *agent, of: StatefulSet/sidelock-core, at: 'spec.template.spec.containers[0].env[name=OTEL_RESOURCE_ATTRIBUTES].value', is: a=b}
- {name: nodes link to traces, values: *agent, of: StatefulSet/sidelock-core, at: 'spec.template.spec.containers[0].env[name=SIDELOCK_TRACE_URL].value', is: 'https://t.example/{trace_id}'}
- {name: sidecars link to traces, values: *agent, of: Deployment/sidelock-injector, at: 'spec.template.spec.containers[0].args', has: '--trace-url=https://t.example/{trace_id}'}
- {name: sidecars can be left out, values: {telemetry: {otlpEndpoint: 'http://c', sidecars: false}}, of: Deployment/sidelock-injector, at: 'spec.template.spec.containers[0].args', lacks: '--otel=OTEL_EXPORTER_OTLP_ENDPOINT=http://c'}
- {name: only OTEL_ variables, values: {telemetry: {env: {PATH: x}}}, refused: OTEL_}
