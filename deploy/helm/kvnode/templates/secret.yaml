{{- /*
The chart makes up no secret, and the Secret is a hook of the installation, so no upgrade, rollback or uninstallation touches it.
It is rendered only if the cluster is known to have none.
*/}}
{{- $name := include "kvnode.secretName" . }}
{{- $given := trim .Values.secret.value }}
{{- $stored := lookup "v1" "Secret" .Release.Namespace $name }}
{{- $create := printf "kubectl create secret generic %s --namespace %s --from-file=ring.secret" $name .Release.Namespace }}
{{- if not (include "kvnode.seesCluster" .) }}
  {{- if $given }}
    {{- fail (printf "secret.value could replace the ring's secret, because Helm does not see the cluster. Use --dry-run=server, or leave the value out and run: %s" $create) }}
  {{- end }}
{{- else if $stored }}
  {{- $value := dig "data" "ring.secret" "" $stored | b64dec | trim }}
  {{- if not $value }}
    {{- fail (printf "The Secret %s has no key ring.secret. Add that key, or set secret.name to another Secret." $name) }}
  {{- else if and $given (ne $given $value) }}
    {{- fail (printf "secret.value differs from the Secret %s, which the chart never changes. To keep that Secret, as after a rotation, add --set secret.value=" $name) }}
  {{- end }}
{{- else if .Release.IsUpgrade }}
  {{- fail (printf "The Secret %s does not exist. Correct secret.name, or create it from your copy of the ring's secret: %s" $name $create) }}
{{- else if not (contains "kvnode-secret-1." $given) }}
  {{- fail "The ring needs a secret. Run 'kvnode secret new ring.secret', and add --set-file secret.value=ring.secret" }}
{{- else }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ quote $name }}
  namespace: {{ quote .Release.Namespace }}
  annotations:
    helm.sh/hook: pre-install
data:
  ring.secret: {{ b64enc .Values.secret.value }}
{{- end }}
