# Runs a three-node cluster as a StatefulSet, with a persistent volume for each node.
#
#   kubectl create secret generic botmesh --from-literal=secret="$(head -c 32 /dev/urandom | base64)"
#   kubectl apply --filename cluster/kubernetes.yaml
#
# Build the image with cluster/Dockerfile.

# Headless service that lets the nodes find each other, even before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: botmesh
  labels: {app: botmesh}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: botmesh}
  ports:
    - {name: cluster, port: 9101, targetPort: cluster}
---
# Service for webhooks and users. It routes only to nodes that are ready.
apiVersion: v1
kind: Service
metadata:
  name: botmesh-public
  labels: {app: botmesh}
spec:
  selector: {app: botmesh}
  ports:
    - {name: public, port: 80, targetPort: public}
---
# A three-node cluster tolerates one unavailable node.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: botmesh
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: botmesh}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: botmesh
  labels: {app: botmesh}
spec:
  serviceName: botmesh
  replicas: 3
  # Start all pods in parallel, because the cluster bootstraps only when all three are running.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app: botmesh}
  template:
    metadata:
      labels: {app: botmesh}
    spec:
      # Covers the preStop drain and the shutdown that follows it.
      terminationGracePeriodSeconds: 60
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app: botmesh}
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        fsGroup: 10001
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: bot
          image: botmesh
          env:
            - name: BOTMESH_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - {name: BOTMESH_ADVERTISE, value: "$(BOTMESH_NAME).botmesh:9101"}
            - {name: BOTMESH_BOOTSTRAP_EXPECT, value: "3"}
            - name: BOTMESH_PEERS
              value: botmesh-0.botmesh:9101,botmesh-1.botmesh:9101,botmesh-2.botmesh:9101
            - {name: BOTMESH_SECRET_FILE, value: /run/secrets/botmesh/secret}
            - {name: BOTMESH_TAKEOVER, value: "on"}
            # For scheduled backups, mount a second volume at /backups and uncomment these lines. The pods can share a
            # ReadWriteMany volume.
            # - {name: BOTMESH_BACKUP_DIR, value: /backups}
            # - {name: BOTMESH_BACKUP_INTERVAL, value: 6h}
            # - {name: BOTMESH_BACKUP_KEEP, value: "28"}
            # Nothing on the public listener is open to anyone.
            - {name: BOTMESH_WEBCHAT, value: signed}
            - {name: BOTMESH_WEBHOOK_REPLIES, value: signed}
            - {name: BOTMESH_DEMO_WEBHOOK, value: "false"}
            # To limit new chat page identities per address, list all proxies in front of the nodes.
            # - {name: BOTMESH_TRUSTED_PROXIES, value: 10.0.0.0/8}
          ports:
            - {name: public, containerPort: 8101}
            - {name: cluster, containerPort: 9101}
          # Stop a rollout at a pod whose handler or providers do not work. The pod still votes, so it gets an hour
          # before it is restarted.
          startupProbe:
            httpGet: {path: /deployz, port: cluster}
            periodSeconds: 2
            timeoutSeconds: 10
            failureThreshold: 1800
          # Restart only an unresponsive process. A node that is not ready may be waiting for the others.
          livenessProbe:
            httpGet: {path: /livez, port: cluster}
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: cluster}
            periodSeconds: 2
            failureThreshold: 1
          lifecycle:
            preStop:
              exec:
                command: [bot, drain, --ignore-broken, --notice, 5s, --wait, 25s]
          resources:
            requests: {cpu: 250m, memory: 256Mi}
            limits: {memory: 1Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: secret, mountPath: /run/secrets/botmesh, readOnly: true}
      volumes:
        - name: secret
          secret: {secretName: botmesh, defaultMode: 0440}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 5Gi}
