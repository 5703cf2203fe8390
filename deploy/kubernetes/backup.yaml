# Daily backups of the ring of kvnode.yaml, of which the newest 14 are kept: kubectl apply -f deploy/kubernetes/backup.yaml
# The ring of ../kubernetes-production takes its own backups, and does not need this job.
#
# With TLS and users, add a user with `--administer --read ''`, and then:
#
#   kubectl create secret generic kvnode-backup --from-file=ca.pem --from-literal=KVNODE_TOKEN=TOKEN
#   kubectl set env cronjob/kvnode-backup KVNODE_CA_FILE=/secrets/ca.pem
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: kvnode-backup
  labels: { app.kubernetes.io/name: kvnode-backup }
spec:
  accessModes: [ReadWriteOnce]
  # Fifteen backups of a full ring: the oldest is deleted only after the newest is stored. Those of an earlier ring stay until you delete them.
  resources: { requests: { storage: 12Gi } }
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: kvnode-backup
  labels: { app.kubernetes.io/name: kvnode-backup }
spec:
  schedule: "0 3 * * *"
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 3
      activeDeadlineSeconds: 3600
      template:
        metadata:
          # Not the ring's label, or its Services would select this pod.
          labels: { app.kubernetes.io/name: kvnode-backup }
        spec:
          restartPolicy: Never
          automountServiceAccountToken: false
          enableServiceLinks: false
          securityContext:
            runAsNonRoot: true
            runAsUser: 65532
            runAsGroup: 65532
            fsGroup: 65532
            # Otherwise every start would make the backups accessible to the group.
            fsGroupChangePolicy: OnRootMismatch
            seccompProfile: { type: RuntimeDefault }
          volumes:
            - name: backups
              persistentVolumeClaim: { claimName: kvnode-backup }
            - name: secrets
              secret: { secretName: kvnode-backup, optional: true, items: [{ key: ca.pem, path: ca.pem }] }
          containers:
            - name: backup
              image: kvnode:0.10.0
              command: [/kvnode, backup, /backups, --keep, "14"]
              env:
                - { name: KVNODE_ENDPOINT, value: kvnode }
                - name: KVNODE_TOKEN
                  valueFrom: { secretKeyRef: { name: kvnode-backup, key: KVNODE_TOKEN, optional: true } }
              volumeMounts:
                - { name: backups, mountPath: /backups }
                - { name: secrets, mountPath: /secrets, readOnly: true }
              resources:
                requests: { cpu: 250m, memory: 64Mi }
                limits: { memory: 256Mi }
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities: { drop: [ALL] }
