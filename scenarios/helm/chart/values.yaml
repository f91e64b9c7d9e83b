image: cometbft/cometbft:v0.38.17
# The binary in the image.
program: cometbft
replicas: 4
# The number of StatefulSets that share the replicas. Each StatefulSet rolls out independently of the others.
statefulSets: 1
# The time that a new pod gets to catch up before the next one is deleted. Its readiness probe does not wait for that.
minReadySeconds: 10
# For each replica, the text of its files by path, such as `config/genesis.json`.
files: []
