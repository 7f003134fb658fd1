# Two MQTT brokers that form a cluster, behind the Service `mqtt`. Set the image, and create their secrets first:
#
#   kubectl create secret generic mqtt --from-file=mesh-password --from-file=mqtt-users

# Lists the pods in DNS, so that they find each other.
apiVersion: v1
kind: Service
metadata:
  name: mqtt-mesh
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: { app: mqtt }
  ports: [{ name: mesh, port: 4555, protocol: UDP }]
---
apiVersion: v1
kind: Service
metadata:
  name: mqtt
spec:
  selector: { app: mqtt }
  ports: [{ name: mqtt, port: 1883 }]
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: mqtt
spec:
  serviceName: mqtt-mesh
  replicas: 2
  # The pods start together, because each waits for the other.
  podManagementPolicy: Parallel
  minReadySeconds: 10
  selector:
    matchLabels: { app: mqtt }
  template:
    metadata:
      labels: { app: mqtt }
    spec:
      automountServiceAccountToken: false
      # Otherwise one node could take both brokers with it. Remove this on a cluster of one node.
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: { app: mqtt }
      securityContext:
        runAsNonRoot: true
        fsGroup: 65532
        # Otherwise every start would change the mode of each file in the store.
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      containers:
        - name: mqtt
          image: peerchannel:0.5.0
          args:
            - mqtt
            - home
            - --name=$(POD_NAME)
            - --resolver=dns:mqtt-mesh.$(POD_NAMESPACE).svc.cluster.local:4555
            - --listen=:4555
            - --password-file=/secrets/mesh-password
            - --identity=/data/node.key
            - --store=/data/store
            - --mqtt-listen=:1883
            # The cluster's DNS can cache an old list of pods for 30 s. A pod is not ready while it waits.
            - --mqtt-neighbor-timeout=45s
            - --mqtt-password-file=/secrets/mqtt-users
          env:
            - { name: PEERCHANNEL_METRICS, value: ":9464" }
            - { name: POD_NAME, valueFrom: { fieldRef: { fieldPath: metadata.name } } }
            - { name: POD_NAMESPACE, valueFrom: { fieldRef: { fieldPath: metadata.namespace } } }
          ports:
            - { name: mesh, containerPort: 4555, protocol: UDP }
            - { name: mqtt, containerPort: 1883 }
            - { name: metrics, containerPort: 9464 }
          livenessProbe:
            httpGet: { path: /livez, port: metrics }
            timeoutSeconds: 3
          readinessProbe:
            httpGet: { path: /readyz, port: metrics }
            timeoutSeconds: 3
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: secrets, mountPath: /secrets, readOnly: true }
            - { name: tmp, mountPath: /tmp }
      volumes:
        - { name: secrets, secret: { secretName: mqtt } }
        - { name: tmp, emptyDir: {} }
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          # The store keeps up to 10 GiB by default.
          requests: { storage: 12Gi }
