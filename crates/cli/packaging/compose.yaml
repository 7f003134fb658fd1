# Two MQTT brokers that form a cluster, at the ports 1883 and 1884 of this machine. Create their secrets first:
#
#   mkdir -m 700 secrets
#   docker run --rm peerchannel:0.5.0 key passphrase > secrets/mesh-password
#   mosquitto_passwd -c secrets/mqtt-users ann
#   chmod 644 secrets/*    # for the container's user; the folder keeps others out

x-listener: &listener
  image: peerchannel:0.5.0
  restart: unless-stopped
  read_only: true
  tmpfs: ["/tmp:mode=1777"]
  cap_drop: [ALL]
  secrets: [mesh-password, mqtt-users]

services:
  mqtt-1:
    <<: *listener
    command:
      - mqtt
      - home
      - --name=mqtt-1
      - --resolver=mqtt-2:4555
      - --listen=:4555
      - --password-file=/run/secrets/mesh-password
      - --identity=/data/node.key
      - --store=/data/store
      - --mqtt-listen=:1883
      - --mqtt-password-file=/run/secrets/mqtt-users
    ports: ["1883:1883"]
    volumes: ["mqtt-1:/data"]

  mqtt-2:
    <<: *listener
    command:
      - mqtt
      - home
      - --name=mqtt-2
      - --resolver=mqtt-1:4555
      - --listen=:4555
      - --password-file=/run/secrets/mesh-password
      - --identity=/data/node.key
      - --store=/data/store
      - --mqtt-listen=:1883
      - --mqtt-password-file=/run/secrets/mqtt-users
    ports: ["1884:1883"]
    volumes: ["mqtt-2:/data"]

volumes:
  mqtt-1:
  mqtt-2:

secrets:
  mesh-password:
    file: secrets/mesh-password
  mqtt-users:
    file: secrets/mqtt-users
