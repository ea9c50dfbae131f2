{{- /* Joins another Sidelock cluster. Repeating it has no effect. */ -}}
{{- if (.Values.fleet).join }}
{{ include "sidelock.keeperHook" (dict
  "root" . "name" (include "sidelock.fleet" .) "component" "fleet"
  "events" (include "sidelock.afterEvents" .) "seconds" (include "sidelock.afterSeconds" .)
  "args" (list "fleet" .Values.fleet.name .Values.fleet.join)
) }}
{{- end }}
