name: trialnet
description: Runs trialnet scenarios on kind, annotates failures, uploads the reports, and writes a job summary.

inputs:
  scenarios:
    description: Scenario files and directories, separated by whitespace.
    default: scenarios
  backend:
    description: Where the networks run, `kubernetes` or `local`.
    default: kubernetes
  args:
    description: Further options of `trialnet run`, separated by whitespace.
  shard:
    description: The part of the suite that this job runs, as `I/N`. Its artifact is named `ARTIFACT-shard-I`.
  merge:
    description: >-
      With `true`, run no scenarios, but merge the artifacts of this workflow run's shards into one report. The job
      fails unless all shards are there and have passed.
    default: "false"
  version:
    description: >-
      The release to install if trialnet is not on PATH. By default, it is the release of this action's tag, or else the
      published build of this action's source. Without either, the action compiles that source.
  create-cluster:
    description: Whether to create a kind cluster. With `false`, trialnet uses the current context.
    default: "true"
  kind-config:
    description: The path of a kind configuration, for example for a cluster with several nodes.
  artifact:
    description: >-
      The name of the artifact with the run directories. It must be unique in the workflow run, except
      that the shards of a suite and their merge have the same one.
    default: trialnet-run

outputs:
  exit-code:
    description: 0 passed, 100 failed, 102 inconclusive, 96 infrastructure error, 94 invalid scenario.
    value: ${{ steps.run.outputs.exit-code }}
  run-dir:
    description: The directory that holds the runs' reports, records and logs.
    value: ${{ steps.run.outputs.run-dir }}

runs:
  using: composite
  steps:
    - name: Find or download trialnet
      id: find
      shell: bash
      env:
        GH_TOKEN: ${{ github.token }}
        GH_REPO: ${{ github.action_repository }}
        VERSION: ${{ inputs.version }}
        ACTION_REF: ${{ github.action_ref }}
      run: '"$GITHUB_ACTION_PATH/install.sh" find'

    - name: Restore trialnet from the cache
      id: cache
      if: steps.find.outputs.cache-key != ''
      uses: actions/cache/restore@v6
      with:
        path: ${{ runner.temp }}/trialnet-build/bin
        key: ${{ steps.find.outputs.cache-key }}

    - name: Build trialnet
      id: build
      if: steps.find.outputs.cache-key != '' && steps.cache.outputs.cache-hit != 'true'
      shell: bash
      run: '"$GITHUB_ACTION_PATH/install.sh" build'

    # Not at the end of the job, where a failed scenario would prevent it.
    - name: Save trialnet in the cache
      if: steps.build.outcome == 'success'
      uses: actions/cache/save@v6
      with:
        path: ${{ runner.temp }}/trialnet-build/bin
        key: ${{ steps.find.outputs.cache-key }}

    - name: Create a kind cluster
      if: inputs.backend == 'kubernetes' && inputs.create-cluster == 'true' && inputs.merge != 'true'
      uses: helm/kind-action@v1
      with:
        cluster_name: trialnet
        config: ${{ inputs.kind-config }}

    - name: Download the shards
      if: inputs.merge == 'true'
      uses: actions/download-artifact@v8
      with:
        pattern: ${{ inputs.artifact }}-shard-*
        path: ${{ runner.temp }}/trialnet-shards/${{ inputs.artifact }}

    - name: Run the scenarios, or merge the shards
      id: run
      shell: bash
      env:
        SCENARIOS: ${{ inputs.scenarios }}
        BACKEND: ${{ inputs.backend }}
        ARGS: ${{ inputs.args }}
        SHARD: ${{ inputs.shard }}
        MERGE: ${{ inputs.merge }}
        SHARDS_DIR: ${{ runner.temp }}/trialnet-shards/${{ inputs.artifact }}
      # The runner signals only this shell.
      run: 'exec "$GITHUB_ACTION_PATH/run.sh"'

    - name: Upload the run directories
      if: always() && steps.run.outputs.run-dir != ''
      uses: actions/upload-artifact@v7
      with:
        name: ${{ inputs.artifact }}${{ steps.run.outputs.artifact-suffix }}
        # After a cancellation, trialnet may still be replacing its reports.
        path: |
          ${{ steps.run.outputs.run-dir }}
          !${{ steps.run.outputs.run-dir }}/**/*.new

    - name: Wait for the teardown of a cancelled run
      if: always() && steps.run.outputs.state-dir != ''
      shell: bash
      env:
        STATE_DIR: ${{ steps.run.outputs.state-dir }}
      run: 'exec "$GITHUB_ACTION_PATH/finish.sh"'
