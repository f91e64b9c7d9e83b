apiVersion: v2
name: cometbft
description: CometBFT nodes with persistent volumes, configured from the chart's values.
version: 0.1.0
