# A template: trialnet fills in the group's name, size and image, the genesis and the validators' addresses.
{% set node = group.nodes[0] -%}
apiVersion: cosmos.strange.love/v1
kind: CosmosFullNode
metadata:
  name: {{ group.name }}
spec:
  replicas: {{ group.replicas }}
  strategy: { maxUnavailable: 1 }
  chain:
    network: trialnet
    chainID: {{ chain_id }}
    binary: wasmd
    genesisScript: |
      echo {{ node.files['config/genesis.json'] | b64encode }} | base64 -d > "$GENESIS_FILE"
    app: { minGasPrice: 0stake }
    config:
      peers: "{% for peer in node.peers %}{{ ',' if not loop.first }}{{ peer.keys.ed25519.id }}@{{ peer.dial.p2p }}{% endfor %}"
      overrides: |
        [p2p]
        addr_book_strict = false
        allow_duplicate_ip = true
        [consensus]
        timeout_commit = "{{ block_time_ms }}ms"
  podTemplate:
    image: {{ version.image }}
    imagePullPolicy: IfNotPresent
    terminationGracePeriodSeconds: 5
  # kind has no load balancer.
  service: { maxP2PExternalAddresses: 0 }
  volumeClaimTemplate:
    storageClassName: standard
    resources:
      requests: { storage: 1Gi }
