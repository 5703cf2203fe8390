{{/* The name of the StatefulSet and of the clients' Service. All other names begin with it. */}}
{{- define "kvnode.name" -}}
{{ contains "kvnode" .Release.Name | ternary .Release.Name (printf "%s-kvnode" .Release.Name) }}
{{- end }}

{{/* The pods of a release named kvnode have the label of deploy/kubernetes, and those of any other release do not. */}}
{{- define "kvnode.selector" -}}
{ app.kubernetes.io/name: {{ include "kvnode.name" . }} }
{{- end }}

{{/* metadata for (list CONTEXT SUFFIX), ending with the labels. */}}
{{- define "kvnode.metadata" -}}
{{- $root := first . -}}
name: {{ include "kvnode.name" $root }}{{ last . }}
namespace: {{ $root.Release.Namespace | quote }}
labels:
  app.kubernetes.io/name: {{ include "kvnode.name" $root }}
  app.kubernetes.io/instance: {{ $root.Release.Name | quote }}
  app.kubernetes.io/managed-by: {{ $root.Release.Service }}
{{- end }}

{{- define "kvnode.secretName" -}}
{{ .Values.secret.name | default (include "kvnode.name" .) }}
{{- end }}

{{/* The image for (list CONTEXT TAG). An empty TAG means that of the nodes. */}}
{{- define "kvnode.image" -}}
{{- $root := first . -}}
{{ $root.Values.image.repository }}:{{ last . | default $root.Values.image.tag | default $root.Chart.AppVersion }}
{{- end }}

{{- define "kvnode.zoneSource" -}}
{{- if ne .Values.zones.source "auto" -}}
{{ .Values.zones.source }}
{{- else -}}
{{ semverCompare ">=1.35.0-0" .Capabilities.KubeVersion.Version | ternary "label" "machine" }}
{{- end }}
{{- end }}

{{/* What the pods of nodes and agents have in common. */}}
{{- define "kvnode.pod" -}}
automountServiceAccountToken: false
enableServiceLinks: false
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
securityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  # Otherwise every start would make the files accessible to the group.
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: { type: RuntimeDefault }
{{- end }}

{{- define "kvnode.containerSecurity" -}}
{ allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: { drop: [ALL] } }
{{- end }}
