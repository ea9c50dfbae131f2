{{/* Notes about who gets which locks under the access rules. */}}
{{- define "sidelock.accessNotes" -}}
{{- $isOpen := false }}
{{- $podsClaim := false }}
{{- range include "sidelock.appRules" . | fromJsonArray }}
{{- if has "claim" .may }}
{{- $isOpen = or $isOpen (and (has "*" .identities) (has "" (.prefixes | default list))) }}
{{- range .identities }}
{{- $isWider := and (hasSuffix "*" .) (hasPrefix (trimSuffix "*" .) "system:serviceaccount:") }}
{{- $podsClaim = or $podsClaim $isWider (hasPrefix "system:serviceaccount:" .) }}
{{- end }}
{{- end }}
{{- end }}
{{- if and $isOpen .Values.ownNamespace }}

WARNING: ownNamespace limits nothing, because a rule of yours lets every identity claim all locks.
{{- else if $isOpen }}

The access rules let every sidecar claim the locks of all namespaces. To bind each namespace to its own, set ownNamespace=true
when the nodes' metric sidelock_claims_outside_namespace_total no longer rises.
{{- end }}
{{- if and .Values.injector.enabled .Values.tokens.enabled (not $podsClaim) }}

WARNING: injected sidecars get no locks, because no rule gives the right claim to an identity of the form
system:serviceaccount:NAMESPACE:NAME. Set ownNamespace=true, or move your rules from `rules` to `extraRules`.
{{- end }}
{{- end -}}

{{/* Warnings of rules and policies that can match nobody. The nodes and `sidelock policies apply` know more mistakes. */}}
{{- define "sidelock.mistakeNotes" -}}
{{- $prefixes := .Values.sharedPrefixes | default list }}
{{- $identities := list }}
{{- range concat (.Values.rules | default list) (.Values.extraRules | default list) }}
{{- $prefixes = concat $prefixes (.prefixes | default list) }}
{{- $identities = concat $identities .identities }}
{{- end }}
{{- range .Values.policies }}
{{- $prefixes = concat $prefixes (list .prefix) (.after | default list) }}
{{- $identities = concat $identities ((.consent).validators | default list) }}
{{- end }}
{{- range $prefix := uniq $prefixes }}
{{- with include "sidelock.prefixMistake" $prefix }}

WARNING: {{ . }}, so only names that start with exactly {{ quote $prefix }} match.
Correct it in your values.
{{- end }}
{{- end }}
{{- range $identity := uniq $identities }}
{{- with include "sidelock.identityMistake" $identity }}

WARNING: the identity {{ quote $identity }} hardly matches anybody: {{ . }}.
{{- end }}
{{- end }}
{{- include "sidelock.consentNotes" (.Values.policies | default list) }}
{{- end -}}

{{/* As in src/config/prefix.rs. */}}
{{- define "sidelock.prefixMistake" -}}
{{- if contains "*" . -}}
`*` is no wildcard in a prefix
{{- else if ne (trim .) . -}}
a space at either end is part of a prefix
{{- else if eq . "/" -}}
the prefix of all locks is "", not `/`
{{- else -}}
{{- include "sidelock.syntaxMistake" . -}}
{{- end -}}
{{- end -}}

{{/* As in src/config/identity.rs. */}}
{{- define "sidelock.identityMistake" -}}
{{- if contains "*" (trimSuffix "*" .) -}}
`*` is a wildcard only at the end
{{- else if and (hasPrefix "system:serviceaccount" .) (not (regexMatch "^system:serviceaccount(:?\\*|:[a-z0-9.-]+(\\*|:[a-z0-9.*-]+))$" .)) -}}
a service account is system:serviceaccount:NAMESPACE:NAME, where NAME may be *
{{- else -}}
{{- include "sidelock.syntaxMistake" . -}}
{{- end -}}
{{- end -}}

{{- define "sidelock.syntaxMistake" -}}
{{- if regexMatch "^[“”„‘’«]" . -}}
typographic quotes are part of the text
{{- else if regexMatch ", | - |/[ ,]" . -}}
one list item looks like several
{{- end -}}
{{- end -}}

{{/* Warnings of consent that no claim can get, or that a narrower policy switches off. Gets the policies. */}}
{{- define "sidelock.consentNotes" -}}
{{- range $wider := . }}
{{- with $wider.consent }}
{{- if and (gt (int .needed) (len (uniq .validators))) (not (contains "*" (join "" .validators))) }}

WARNING: no claim can get consent under the policy {{ quote $wider.prefix }}: it needs more votes than it has validators.
{{- end }}
{{- range $ }}
{{- if and (hasPrefix $wider.prefix .prefix) (not .consent) }}

WARNING: the policy {{ quote .prefix }} switches off the consent of {{ quote $wider.prefix }} for its locks: nothing is inherited.
{{- end }}
{{- end }}
{{- end }}
{{- end }}
{{- end -}}
