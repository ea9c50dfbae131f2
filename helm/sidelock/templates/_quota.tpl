{{/* The quota of the lock table. */}}

{{/* A Kubernetes quantity in bytes, as a float. A number from a file of values arrives as a float, such as 1e+09. */}}
{{- define "sidelock.bytes" -}}
{{- $factors := dict "" 1 "m" 1e-3 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "P" 1e15 "E" 1e18 "Ki" 0x1p10 "Mi" 0x1p20 "Gi" 0x1p30 "Ti" 0x1p40 "Pi" 0x1p50 "Ei" 0x1p60 -}}
{{- $suffix := regexFind "[A-Za-z]*$" (toString .) -}}
{{- mulf (toString . | trimSuffix $suffix | float64) (get $factors $suffix) -}}
{{- end -}}

{{/*
The value of SIDELOCK_TABLE_QUOTA: bytes, "none", or nothing. A node does not start with a quota outside of 1Mi to 1024Ti.
`core.tableQuota` is absent after `helm upgrade --reuse-values` from a chart without it.
*/}}
{{- define "sidelock.tableQuota" -}}
{{- $given := kindIs "invalid" .Values.core.tableQuota | ternary "" (toString .Values.core.tableQuota) -}}
{{- $inEnv := false -}}
{{- range .Values.core.env -}}
{{- $inEnv = or $inEnv (eq .name "SIDELOCK_TABLE_QUOTA") -}}
{{- end -}}
{{- if $inEnv -}}
{{- if $given -}}
{{- fail "core.tableQuota and SIDELOCK_TABLE_QUOTA in core.env are both set: remove one of them" -}}
{{- end -}}
{{- else if eq $given "none" -}}
none
{{- else -}}
{{- $limit := ((.Values.core.resources).limits).memory | default 0 -}}
{{- $bytes := divf (include "sidelock.bytes" ($given | default $limit)) (empty $given | ternary 4 1) -}}
{{- if and (ge $bytes 0x1p20) (le $bytes 0x1p50) -}}
{{- int64 $bytes -}}
{{- else if $given -}}
{{- fail "core.tableQuota must be from 1Mi to 1024Ti, or none" -}}
{{- end -}}
{{- end -}}
{{- end -}}
