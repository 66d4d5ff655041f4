# Three Violet nodes on one host, for the other services of a Compose project. See "Docker Compose" in install.md.
#
# Create the keys once, beside this file. The containers' users must be able to read them. The nodes warn of
# that, but the directory hides the keys from the host's other users:
#
#   mkdir -m 700 keys
#   for name in cluster client; do docker run --rm violet:0.9.0 keygen > keys/$name.key; done
#   chmod 644 keys/*.key
#
# No port is published, and every request needs the client key.

x-settings: &settings
  VIOLET_SERVERS: violet1:4410,violet2:4410,violet3:4410
  VIOLET_BOOTSTRAP_EXPECT: "3"
  VIOLET_MEMORY_MIB: "160"
  VIOLET_CLUSTER_KEY_FILE: /run/secrets/violet-cluster-key
  VIOLET_CLIENT_KEY_FILE: /run/secrets/violet-client-key
  VIOLET_ADMIN_COMMANDS: key
  VIOLET_VERIFY_SOURCE: "on"
  # A node that exited after `leave` would be restarted, and would join again.
  VIOLET_AFTER_LEAVE: wait

# A node answers `where` only once it has joined. `health` would fail on all three nodes while one is down.
x-check: &check
  interval: 5s
  timeout: 15s
  start_period: 60s

x-node: &node
  image: violet:0.9.0
  environment: *settings
  secrets: [violet-cluster-key, violet-client-key]
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  restart: unless-stopped
  stop_grace_period: 20s

services:
  violet1:
    <<: *node
    hostname: violet1
    command: [serve, --listen, "violet1:4410", --node-id, violet1]
    volumes: ["violet1:/var/lib/violet"]
    healthcheck:
      <<: *check
      test: [CMD, violet-client, --servers, "violet1:4410", where, any-key]
  violet2:
    <<: *node
    hostname: violet2
    command: [serve, --listen, "violet2:4410", --node-id, violet2]
    volumes: ["violet2:/var/lib/violet"]
    healthcheck:
      <<: *check
      test: [CMD, violet-client, --servers, "violet2:4410", where, any-key]
  violet3:
    <<: *node
    hostname: violet3
    command: [serve, --listen, "violet3:4410", --node-id, violet3]
    volumes: ["violet3:/var/lib/violet"]
    healthcheck:
      <<: *check
      test: [CMD, violet-client, --servers, "violet3:4410", where, any-key]

  # An application passes the server list and the client key to its Violet library.
  # app:
  #   build: .
  #   environment:
  #     VIOLET_SERVERS: violet1:4410,violet2:4410,violet3:4410
  #     VIOLET_CLIENT_KEY_FILE: /run/secrets/violet-client-key
  #   secrets: [violet-client-key]
  #   depends_on:
  #     violet1: {condition: service_healthy}
  #     violet2: {condition: service_healthy}
  #     violet3: {condition: service_healthy}

secrets:
  violet-cluster-key: {file: keys/cluster.key}
  violet-client-key: {file: keys/client.key}

volumes:
  violet1:
  violet2:
  violet3:
