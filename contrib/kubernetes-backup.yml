# Saves and verifies a backup of the cluster in kubernetes.yml every six hours, and keeps the newest 28. To install it:
#
#   kubectl -n quorate create configmap quorate-backup --from-file=contrib/backup.sh
#   kubectl apply -f contrib/kubernetes-backup.yml                 # after setting `image` below
#   kubectl -n quorate create job first-backup --from=cronjob/quorate-backup
#
# Choose a storage class that does not fail with the volumes of the nodes, and that retains a volume without its claim.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: quorate-backups
  namespace: quorate
spec:
  accessModes: [ReadWriteOnce]
  resources:
    # For 29 backups of 1 GiB.
    requests: {storage: 32Gi}
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: quorate-backup
  namespace: quorate
spec:
  schedule: "17 */6 * * *"
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 2
      # A run that hangs must not hold up the next one.
      activeDeadlineSeconds: 3600
      template:
        metadata:
          labels:
            # With the label of the nodes, their service and their disruption budget would count this pod.
            app.kubernetes.io/name: quorate-backup
        spec:
          restartPolicy: Never
          automountServiceAccountToken: false
          enableServiceLinks: false
          securityContext:
            runAsNonRoot: true
            runAsUser: 999
            runAsGroup: 999
            fsGroup: 999
            fsGroupChangePolicy: OnRootMismatch
            seccompProfile: {type: RuntimeDefault}
          containers:
            - name: backup
              image: registry.example.com/quorate:0.5.0
              command: [sh, /etc/quorate/script/backup.sh]
              args: [/backups, "28", --config, /etc/quorate/config/cluster.toml, --timeout, 1m]
              resources:
                requests: {cpu: 100m, memory: 256Mi}
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities: {drop: [ALL]}
              volumeMounts:
                - {name: backups, mountPath: /backups}
                - {name: script, mountPath: /etc/quorate/script, readOnly: true}
                - {name: config, mountPath: /etc/quorate/config, readOnly: true}
                - {name: certificates, mountPath: /etc/quorate/certificates, readOnly: true}
          volumes:
            - name: backups
              persistentVolumeClaim: {claimName: quorate-backups}
            - name: script
              configMap: {name: quorate-backup}
            - name: config
              configMap: {name: quorate}
            - name: certificates
              # 288 is the mode 0440.
              secret: {secretName: quorate-certificates, defaultMode: 288}
